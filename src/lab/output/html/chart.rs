//! Draws the HTML report's charts as SVG, with the `plotters` crate. A chart is a list of *marks*: lines, markers or
//! areas, each with its points.
//!
//! Plotters rounds coordinates to whole pixels, which makes curves jagged. So charts are drawn at three times their
//! displayed size, and scaled down.

use std::cell::RefCell;
use std::error::Error;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::axis::Axis;

/// The chart sizes for one, two and three charts per row. Text appears equally large in all of them.
pub(super) const FULL_WIDTH: (u32, u32) = (1_400, 500);
pub(super) const HALF_WIDTH: (u32, u32) = (1_260, 800);
pub(super) const THIRD_WIDTH: (u32, u32) = (840, 680);

const FONT_SIZE: u32 = 36;

/// About the width of a character.
pub(super) const CHAR_PIXELS: u32 = 21;

/// The height of a chart's heading.
const HEADING_PIXELS: u32 = 115;

/// The length of an arrow's head, and half of its width.
const ARROW_HEAD_PIXELS: (f64, f64) = (26.0, 9.0);

/// The colour-blind-safe palette of Okabe and Ito, without its yellow.
const COLOURS: [RGBColor; 7] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(86, 180, 233),
    BLACK,
];

/// The corners of each marker, in pixels from its centre. Different shapes keep series apart in greyscale print.
const SHAPES: [&[(i32, i32)]; 6] = [
    &[(-12, -5), (-5, -12), (5, -12), (12, -5), (12, 5), (5, 12), (-5, 12), (-12, 5)],
    &[(-11, -11), (11, -11), (11, 11), (-11, 11)],
    &[(0, -16), (15, 11), (-15, 11)],
    &[(0, -16), (14, 0), (0, 16), (-14, 0)],
    &[(0, 16), (15, -11), (-15, -11)],
    &[(-13, -13), (13, 13), (13, -13), (-13, 13)],
];

/// The markers of events, which no series has.
const PLUS: &[(i32, i32)] = &[
    (-5, -15),
    (5, -15),
    (5, -5),
    (15, -5),
    (15, 5),
    (5, 5),
    (5, 15),
    (-5, 15),
    (-5, 5),
    (-15, 5),
    (-15, -5),
    (-5, -5),
];
const STAR: &[(i32, i32)] = &[(0, -19), (11, 15), (-18, -6), (18, -6), (-11, 15)];
const LEFT: &[(i32, i32)] = &[(-17, 0), (12, -15), (12, 15)];
const RIGHT: &[(i32, i32)] = &[(17, 0), (-12, -15), (-12, 15)];
const DOT: &[(i32, i32)] = &[(-6, -4), (0, -7), (6, -4), (6, 4), (0, 7), (-6, 4)];

/// Gives each label on a page a pen of its own. They repeat only after 41 labels.
#[derive(Default)]
pub(super) struct Pens(RefCell<Vec<String>>);

/// The colour and marker of a series, by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pen(pub(super) usize);

/// How a list of points is drawn.
#[derive(Debug, Clone, Copy)]
pub(super) enum Mark {
    Line(Pen),
    Dashed(Pen),
    Markers(Pen),
    HollowMarkers(Pen),
    /// A filled polygon.
    Area(Pen),
    /// A grey background polygon.
    Shade,
    Crosses,
    /// From the first point to the second.
    Arrow(Pen),
    DashedArrow(Pen),
    /// A thick horizontal line between two points, which stays visible if they are equal.
    Bar(Pen),
    /// Short vertical lines.
    Tick(Pen),
    /// Text that begins at the point.
    Text(Pen, &'static str),
}

#[derive(Debug, Default)]
pub(super) struct Chart {
    /// In drawing order.
    pub(super) marks: Vec<(Mark, Vec<(f64, f64)>)>,
    /// A title, and a line below it.
    pub(super) heading: Option<[String; 2]>,
    /// Widens the room to the left of the y axis.
    pub(super) label_area_pixels_min: u32,
}

/// Returns the room that the title and the longest label of a y axis need.
pub(super) fn label_area_pixels(y: &Axis) -> u32 {
    let label_chars = y.ticks.iter().map(|(_, label)| label.chars().count()).max().unwrap_or(0);
    CHAR_PIXELS * label_chars as u32 + if y.title.is_empty() { 25 } else { 70 }
}

impl Pens {
    pub(super) fn of(&self, label: &str) -> Pen {
        let mut labels = self.0.borrow_mut();
        let index = labels.iter().position(|known| known == label).unwrap_or(labels.len());
        if index == labels.len() {
            labels.push(label.to_owned());
        }
        Pen(index)
    }
}

impl Pen {
    // No series gets these pens.
    pub(super) const BLACK: Self = Self(usize::MAX);
    pub(super) const GREY: Self = Self(usize::MAX - 1);
    pub(super) const REFUSED: Self = Self(usize::MAX - 2);
    pub(super) const DISCARDED: Self = Self(usize::MAX - 3);
    pub(super) const LOST: Self = Self(usize::MAX - 4);
    pub(super) const CAUGHT_UP: Self = Self(usize::MAX - 5);
    pub(super) const STALE: Self = Self(usize::MAX - 6);
    pub(super) const UNKNOWN: Self = Self(usize::MAX - 7);

    fn colour(self) -> RGBColor {
        match self {
            Self::BLACK | Self::CAUGHT_UP => BLACK,
            Self::GREY | Self::UNKNOWN => RGBColor(120, 120, 120),
            Self::REFUSED => COLOURS[1],
            Self::DISCARDED => COLOURS[3],
            Self::LOST => COLOURS[5],
            Self::STALE => RGBColor(93, 58, 155),
            Self(number) => COLOURS[number % COLOURS.len()],
        }
    }

    fn shape(self) -> &'static [(i32, i32)] {
        match self {
            Self::BLACK | Self::GREY => SHAPES[0],
            Self::REFUSED => PLUS,
            Self::DISCARDED => STAR,
            Self::LOST => LEFT,
            Self::CAUGHT_UP => RIGHT,
            Self::STALE => DOT,
            Self::UNKNOWN => SHAPES[3],
            // The black dot is taken.
            Self(number) if self.colour() == BLACK => {
                SHAPES[1 + number / COLOURS.len() % (SHAPES.len() - 1)]
            }
            Self(number) => SHAPES[number % SHAPES.len()],
        }
    }

    /// The colour in CSS syntax.
    pub(super) fn css(self) -> String {
        let RGBColor(red, green, blue) = self.colour();
        format!("#{red:02x}{green:02x}{blue:02x}")
    }

    /// The marker as the points of an SVG polygon.
    pub(super) fn outline(self) -> String {
        self.shape().iter().map(|(x, y)| format!("{x},{y} ")).collect()
    }
}

impl Chart {
    pub(super) fn add(&mut self, mark: Mark, points: Vec<(f64, f64)>) {
        if !points.is_empty() {
            self.marks.push((mark, points));
        }
    }

    /// Shades a period over the whole height.
    pub(super) fn shade(&mut self, (from, to): (f64, f64), y: &Axis) {
        let (low, high) = (y.span.start, y.span.end);
        self.add(Mark::Shade, vec![(from, low), (to, low), (to, high), (from, high)]);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.marks.is_empty()
    }

    /// Returns the x values and the y values of all points.
    pub(super) fn values(&self) -> (Vec<f64>, Vec<f64>) {
        self.marks.iter().flat_map(|(_, points)| points.iter().copied()).unzip()
    }

    /// The chart as an `<svg>` element. Plotters escapes the labels.
    pub(super) fn svg(&self, size: (u32, u32), x: Axis, y: Axis) -> String {
        let mut svg = String::new();
        self.draw(SVGBackend::with_string(&mut svg, size), x, y).expect("writing to a string");
        svg
    }

    fn draw(&self, backend: SVGBackend<'_>, x: Axis, y: Axis) -> Result<(), Box<dyn Error>> {
        let root = backend.into_drawing_area();
        let (x_title, y_title) = (x.title, y.title);
        let y_label_pixels = label_area_pixels(&y).max(self.label_area_pixels_min);
        let font = ("sans-serif", FONT_SIZE * 5 / 4).into_font();
        if let Some([title, summary]) = &self.heading {
            root.draw(&Text::new(
                title.as_str(),
                (18, 14),
                font.style(FontStyle::Bold).resize(52.0),
            ))?;
            root.draw(&Text::new(summary.as_str(), (18, 72), font.clone()))?;
        }
        let mut chart = ChartBuilder::on(&root)
            .margin(18u32)
            .margin_top(if self.heading.is_some() { 18 + HEADING_PIXELS } else { 18 })
            .margin_right(40u32)
            .x_label_area_size(100u32)
            .y_label_area_size(y_label_pixels)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .x_desc(x_title)
            .y_desc(y_title)
            .label_style(font.clone())
            .set_all_tick_mark_size(9u32)
            .axis_style(BLACK.stroke_width(2))
            .bold_line_style(RGBColor(222, 222, 222).stroke_width(2))
            .draw()?;
        for (mark, points) in &self.marks {
            let mut pixels: Vec<_> =
                points.iter().map(|point| chart.backend_coord(point)).collect();
            pixels.dedup();
            mark.draw(&root, pixels, &font)?;
        }
        Ok(root.present()?)
    }
}

impl Mark {
    /// Draws the mark at one or more points.
    fn draw(
        self,
        root: &DrawingArea<SVGBackend<'_>, Shift>,
        pixels: Vec<(i32, i32)>,
        font: &FontDesc<'_>,
    ) -> Result<(), Box<dyn Error>> {
        let (first, last) = (pixels[0], pixels[pixels.len() - 1]);
        match self {
            Self::Line(pen) => {
                root.draw(&PathElement::new(pixels, pen.colour().stroke_width(5)))?
            }
            Self::Dashed(pen) => {
                for dashes in DashedLineSeries::new(pixels, 14, 12, pen.colour().stroke_width(4)) {
                    root.draw(&dashes)?;
                }
            }
            Self::Area(pen) => root.draw(&Polygon::new(pixels, pen.colour().filled()))?,
            Self::Shade => root.draw(&Polygon::new(pixels, BLACK.mix(0.13).filled()))?,
            Self::Markers(pen) => {
                for (x, y) in pixels {
                    let corners: Vec<_> =
                        pen.shape().iter().map(|(dx, dy)| (x + dx, y + dy)).collect();
                    root.draw(&Polygon::new(corners, pen.colour().filled()))?;
                }
            }
            Self::HollowMarkers(pen) => {
                for (x, y) in pixels {
                    let closed = pen.shape().iter().chain(pen.shape().first());
                    let corners = Vec::from_iter(closed.map(|(dx, dy)| (x + dx, y + dy)));
                    root.draw(&Polygon::new(corners.clone(), WHITE.filled()))?;
                    root.draw(&PathElement::new(corners, pen.colour().stroke_width(4)))?;
                }
            }
            Self::Crosses => {
                for pixel in pixels {
                    root.draw(&Cross::new(pixel, 15, BLACK.stroke_width(3)))?;
                }
            }
            Self::DashedArrow(pen) => {
                Self::Dashed(pen).draw(root, pixels, font)?;
                root.draw(&Polygon::new(arrow_head(first, last), pen.colour().filled()))?;
            }
            Self::Arrow(pen) => {
                root.draw(&PathElement::new(pixels, pen.colour().stroke_width(4)))?;
                root.draw(&Polygon::new(arrow_head(first, last), pen.colour().filled()))?;
            }
            Self::Bar(pen) => {
                let corners = [(first.0 - 1, first.1 - 10), (last.0 + 2, last.1 + 10)];
                root.draw(&Rectangle::new(corners, pen.colour().filled()))?;
            }
            Self::Tick(pen) => {
                for (x, y) in pixels {
                    root.draw(&PathElement::new(
                        [(x, y - 10), (x, y + 10)],
                        pen.colour().stroke_width(4),
                    ))?;
                }
            }
            Self::Text(pen, text) => {
                let style = font.color(&pen.colour()).pos(Pos::new(HPos::Left, VPos::Center));
                root.draw(&Text::new(text, first, style))?;
            }
        }
        Ok(())
    }
}

/// Returns the corners of the head of an arrow.
fn arrow_head(tail: (i32, i32), tip: (i32, i32)) -> [(i32, i32); 3] {
    let (sin, cos) = f64::from(tip.1 - tail.1).atan2(f64::from(tip.0 - tail.0)).sin_cos();
    let (length, width) = ARROW_HEAD_PIXELS;
    let corner = |side: f64| {
        (tip.0 - (length * cos + side * sin) as i32, tip.1 - (length * sin - side * cos) as i32)
    };
    [tip, corner(width), corner(-width)]
}
