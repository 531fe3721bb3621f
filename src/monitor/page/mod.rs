//! The live page at the HTTP port. Its files are part of the binary, and are served as they are.
//!
//! The page asks for `overview.json` each second, see
//! [`Overview`](larder_hub::overview::model::Overview).
//!
//! - `index.html`, `page.css`, `panels.css`, `icon.svg`: the structure, the look, and the icon.
//! - `main.js`: the start, and signing in.
//! - `poll.js`: the requests.
//! - `status.js`, `charts.js`, `cluster.js`, `names.js`, `advice.js`, `welcome.js`: the panels.
//! - `dom.js`: updates of the document, in which names can only be text.
//! - `parts.js`, `plot.js`, `format.js`: tables, lines and numbers for the panels.

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// A file of the page.
#[derive(Clone, Copy, Debug)]
pub struct Asset {
    pub content_type: &'static str,
    pub body: &'static str,
}

/// The file at the path of a request, such as `/page.css`. The page itself is at `/`.
pub fn asset(path: &str) -> Option<Asset> {
    let (content_type, body) = match path {
        "/" => (HTML, include_str!("index.html")),
        "/page.css" => (CSS, include_str!("page.css")),
        "/panels.css" => (CSS, include_str!("panels.css")),
        "/icon.svg" => (SVG, include_str!("icon.svg")),
        "/advice.js" => (SCRIPT, include_str!("advice.js")),
        "/charts.js" => (SCRIPT, include_str!("charts.js")),
        "/cluster.js" => (SCRIPT, include_str!("cluster.js")),
        "/dom.js" => (SCRIPT, include_str!("dom.js")),
        "/format.js" => (SCRIPT, include_str!("format.js")),
        "/main.js" => (SCRIPT, include_str!("main.js")),
        "/names.js" => (SCRIPT, include_str!("names.js")),
        "/parts.js" => (SCRIPT, include_str!("parts.js")),
        "/plot.js" => (SCRIPT, include_str!("plot.js")),
        "/poll.js" => (SCRIPT, include_str!("poll.js")),
        "/status.js" => (SCRIPT, include_str!("status.js")),
        "/welcome.js" => (SCRIPT, include_str!("welcome.js")),
        _ => return None,
    };
    Some(Asset { content_type, body })
}
