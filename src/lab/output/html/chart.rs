//! Draws the HTML report's charts as SVG, with the `plotters` crate. A chart is a list of *marks*: lines, markers or
//! areas, each with its points.
//!
//! Plotters rounds coordinates to whole pixels, which makes curves jagged. So charts are drawn at three times their
//! displayed size, and scaled down.

use std::error::Error;

use plotters::prelude::*;

use super::axis::Axis;

/// The chart sizes for one, two and three charts per row. Text appears equally large in all of them.
pub(super) const FULL_WIDTH: (u32, u32) = (1_400, 500);
pub(super) const HALF_WIDTH: (u32, u32) = (1_260, 800);
pub(super) const THIRD_WIDTH: (u32, u32) = (840, 680);

const FONT_SIZE: u32 = 36;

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
}

/// Marks in drawing order.
#[derive(Debug, Default)]
pub(super) struct Chart(Vec<(Mark, Vec<(f64, f64)>)>);

impl Pen {
    pub(super) const BLACK: Self = Self(COLOURS.len() - 1);

    fn colour(self) -> RGBColor {
        COLOURS[self.0 % COLOURS.len()]
    }

    fn shape(self) -> &'static [(i32, i32)] {
        SHAPES[self.0 % SHAPES.len()]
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
            self.0.push((mark, points));
        }
    }

    /// Shades a period over the whole height.
    pub(super) fn shade(&mut self, (from, to): (f64, f64), y: &Axis) {
        let (low, high) = (y.span.start, y.span.end);
        self.add(Mark::Shade, vec![(from, low), (to, low), (to, high), (from, high)]);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the x values and the y values of all points.
    pub(super) fn values(&self) -> (Vec<f64>, Vec<f64>) {
        self.0.iter().flat_map(|(_, points)| points.iter().copied()).unzip()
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
        let label_chars = y.ticks.iter().map(|(_, label)| label.chars().count()).max().unwrap_or(0);
        // Room for the title of the y axis, and for its longest label.
        let y_label_pixels = 70 + 21 * label_chars as u32;
        let mut chart = ChartBuilder::on(&root)
            .margin(18u32)
            .margin_right(40u32)
            .x_label_area_size(100u32)
            .y_label_area_size(y_label_pixels)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .x_desc(x_title)
            .y_desc(y_title)
            .label_style(("sans-serif", FONT_SIZE * 5 / 4))
            .set_all_tick_mark_size(9u32)
            .axis_style(BLACK.stroke_width(2))
            .bold_line_style(RGBColor(222, 222, 222).stroke_width(2))
            .draw()?;
        for (mark, points) in &self.0 {
            let mut pixels: Vec<_> =
                points.iter().map(|point| chart.backend_coord(point)).collect();
            pixels.dedup();
            match *mark {
                Mark::Line(pen) => {
                    root.draw(&PathElement::new(pixels, pen.colour().stroke_width(5)))?
                }
                Mark::Dashed(pen) => {
                    for dashes in
                        DashedLineSeries::new(pixels, 14, 12, pen.colour().stroke_width(4))
                    {
                        root.draw(&dashes)?;
                    }
                }
                Mark::Area(pen) => root.draw(&Polygon::new(pixels, pen.colour().filled()))?,
                Mark::Shade => root.draw(&Polygon::new(pixels, BLACK.mix(0.13).filled()))?,
                Mark::Markers(pen) => {
                    for (x, y) in pixels {
                        let corners: Vec<_> =
                            pen.shape().iter().map(|(dx, dy)| (x + dx, y + dy)).collect();
                        root.draw(&Polygon::new(corners, pen.colour().filled()))?;
                    }
                }
                Mark::HollowMarkers(pen) => {
                    for (x, y) in pixels {
                        let closed = pen.shape().iter().chain(pen.shape().first());
                        let corners = Vec::from_iter(closed.map(|(dx, dy)| (x + dx, y + dy)));
                        root.draw(&Polygon::new(corners.clone(), WHITE.filled()))?;
                        root.draw(&PathElement::new(corners, pen.colour().stroke_width(4)))?;
                    }
                }
                Mark::Crosses => {
                    for pixel in pixels {
                        root.draw(&Cross::new(pixel, 15, BLACK.stroke_width(3)))?;
                    }
                }
            }
        }
        Ok(root.present()?)
    }
}
