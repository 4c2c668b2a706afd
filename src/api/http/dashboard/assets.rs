//! The dashboard's files, compiled into the program.

/// The content type and content of a file in `assets/`.
pub(super) fn find(name: &str) -> Option<(&'static str, &'static str)> {
    match name {
        "index.html" => Some(("text/html; charset=utf-8", include_str!("assets/index.html"))),
        _ => None,
    }
}
