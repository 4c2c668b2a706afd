//! The exposition formats, and choosing one by the `Accept` header (RFC 9110, section 12.5.1).

use hyper::header::{ACCEPT, HeaderMap};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Prometheus text 0.0.4.
    Text,
    /// OpenMetrics 1.0.0.
    OpenMetrics,
}

/// How closely a media range names a format. In ascending order: `*/*`, `text/*`, `text/plain`, `text/plain;
/// version=0.0.4`.
#[derive(Clone, Copy, Default, PartialEq, PartialOrd)]
enum Specificity {
    #[default]
    Any,
    Type,
    Subtype,
    Version,
}

impl Format {
    /// Returns the format to which the request gives the higher weight (`q`). Text is the fallback, and wins a tie
    /// unless the request names OpenMetrics.
    pub(super) fn negotiate(headers: &HeaderMap) -> Self {
        let (_, text_weight) = Self::Text.preference(headers);
        let (specificity, open_metrics_weight) = Self::OpenMetrics.preference(headers);
        let wins_tie = open_metrics_weight > 0.0 && specificity >= Specificity::Subtype;
        if open_metrics_weight > text_weight || (open_metrics_weight == text_weight && wins_tie) {
            Self::OpenMetrics
        } else {
            Self::Text
        }
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Text => prometheus_text::CONTENT_TYPE,
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    pub(super) fn encode(self, registry: &Registry) -> String {
        let mut body = String::new();
        let encoded = match self {
            Self::Text => prometheus_text::encode(&mut body, registry),
            Self::OpenMetrics => text::encode(&mut body, registry),
        };
        encoded.expect("writing to a string cannot fail");
        body
    }

    /// Returns the specificity and the weight of the most specific media range that matches this format. The weight is
    /// 0 if none does.
    fn preference(self, headers: &HeaderMap) -> (Specificity, f32) {
        let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
        let ranges = lines.flat_map(|line| line.split(','));
        let matches = ranges.filter_map(|range| self.match_range(&range.to_ascii_lowercase()));
        matches.fold(Default::default(), |best, next| if next > best { next } else { best })
    }

    /// Returns the specificity and the weight of one lower-case media range, if it matches this format. A range with an
    /// invalid weight matches nothing.
    fn match_range(self, range: &str) -> Option<(Specificity, f32)> {
        let (kind, subtype, versions): (_, _, &[_]) = match self {
            Self::Text => ("text", "plain", &["0.0.4"]),
            // Older Prometheus servers ask for the draft, which has the same syntax.
            Self::OpenMetrics => ("application", "openmetrics-text", &["1.0.0", "0.0.1"]),
        };
        let mut parts = range.split(';').map(str::trim);
        let mut specificity = match parts.next()?.split_once('/')? {
            ("*", "*") => Specificity::Any,
            named if named == (kind, "*") => Specificity::Type,
            named if named == (kind, subtype) => Specificity::Subtype,
            _ => return None,
        };
        let mut weight = 1.0;
        for (name, value) in parts.filter_map(|part| part.split_once('=')) {
            match name {
                "q" => weight = value.parse().ok().filter(|q| (0.0..=1.0).contains(q))?,
                "version" if versions.contains(&value.trim_matches('"')) => {
                    specificity = Specificity::Version;
                }
                "version" => return None,
                _ => {}
            }
        }
        Some((specificity, weight))
    }
}
