//! The dashboard's files, compiled into the program. A new file in `assets/` needs a row here.

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The content type and content of a file in `assets/`.
pub(super) fn find(name: &str) -> Option<(&'static str, &'static str)> {
    Some(match name {
        "favicon.svg" => (SVG, include_str!("assets/favicon.svg")),
        "index.html" => (HTML, include_str!("assets/index.html")),
        "style.css" => (CSS, include_str!("assets/style.css")),
        "timeline.css" => (CSS, include_str!("assets/timeline.css")),
        "agreement.js" => (SCRIPT, include_str!("assets/agreement.js")),
        "api.js" => (SCRIPT, include_str!("assets/api.js")),
        "compare.js" => (SCRIPT, include_str!("assets/compare.js")),
        "conflicts.js" => (SCRIPT, include_str!("assets/conflicts.js")),
        "dom.js" => (SCRIPT, include_str!("assets/dom.js")),
        "embedding.js" => (SCRIPT, include_str!("assets/embedding.js")),
        "faults.js" => (SCRIPT, include_str!("assets/faults.js")),
        "feed.js" => (SCRIPT, include_str!("assets/feed.js")),
        "filter.js" => (SCRIPT, include_str!("assets/filter.js")),
        "format.js" => (SCRIPT, include_str!("assets/format.js")),
        "headline.js" => (SCRIPT, include_str!("assets/headline.js")),
        "inspect.js" => (SCRIPT, include_str!("assets/inspect.js")),
        "lag.js" => (SCRIPT, include_str!("assets/lag.js")),
        "layout.js" => (SCRIPT, include_str!("assets/layout.js")),
        "listing.js" => (SCRIPT, include_str!("assets/listing.js")),
        "links.js" => (SCRIPT, include_str!("assets/links.js")),
        "logs.js" => (SCRIPT, include_str!("assets/logs.js")),
        "main.js" => (SCRIPT, include_str!("assets/main.js")),
        "menu.js" => (SCRIPT, include_str!("assets/menu.js")),
        "messages.js" => (SCRIPT, include_str!("assets/messages.js")),
        "mode.js" => (SCRIPT, include_str!("assets/mode.js")),
        "peers.js" => (SCRIPT, include_str!("assets/peers.js")),
        "player.js" => (SCRIPT, include_str!("assets/player.js")),
        "recording.js" => (SCRIPT, include_str!("assets/recording.js")),
        "shards.js" => (SCRIPT, include_str!("assets/shards.js")),
        "timeline.js" => (SCRIPT, include_str!("assets/timeline.js")),
        "versions.js" => (SCRIPT, include_str!("assets/versions.js")),
        "write.js" => (SCRIPT, include_str!("assets/write.js")),
        _ => return None,
    })
}
