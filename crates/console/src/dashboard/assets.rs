//! The page's files, included from `assets/` without a build step.

pub(super) struct Asset {
    pub(super) path: &'static str,
    pub(super) kind: &'static str,
    pub(super) text: &'static str,
}

macro_rules! asset {
    ($path:literal, $kind:literal, $file:literal) => {
        Asset { path: $path, kind: $kind, text: include_str!(concat!("../../assets/", $file)) }
    };
}

pub(super) static ASSETS: &[Asset] = &[
    asset!("/", "text/html; charset=utf-8", "index.html"),
    asset!("/style.css", "text/css; charset=utf-8", "style.css"),
    asset!("/views.css", "text/css; charset=utf-8", "views.css"),
    asset!("/icon.svg", "image/svg+xml", "icon.svg"),
    asset!("/actions.js", "text/javascript; charset=utf-8", "actions.js"),
    asset!("/api.js", "text/javascript; charset=utf-8", "api.js"),
    asset!("/app.js", "text/javascript; charset=utf-8", "app.js"),
    asset!("/charts.js", "text/javascript; charset=utf-8", "charts.js"),
    asset!("/command.js", "text/javascript; charset=utf-8", "command.js"),
    asset!("/dialog.js", "text/javascript; charset=utf-8", "dialog.js"),
    asset!("/dom.js", "text/javascript; charset=utf-8", "dom.js"),
    asset!("/graph.js", "text/javascript; charset=utf-8", "graph.js"),
    asset!("/keys.js", "text/javascript; charset=utf-8", "keys.js"),
    asset!("/lists.js", "text/javascript; charset=utf-8", "lists.js"),
    asset!("/metrics.js", "text/javascript; charset=utf-8", "metrics.js"),
    asset!("/panels.js", "text/javascript; charset=utf-8", "panels.js"),
    asset!("/views.js", "text/javascript; charset=utf-8", "views.js"),
];

pub(super) fn find(path: &str) -> Option<&'static Asset> {
    ASSETS.iter().find(|asset| asset.path == path)
}
