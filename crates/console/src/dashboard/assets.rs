//! The page's files, included from `assets/` without a build step.

/// The content type and the text of the file at this path.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path {
        "/" => ("text/html; charset=utf-8", include_str!("../../assets/index.html")),
        "/style.css" => ("text/css; charset=utf-8", include_str!("../../assets/style.css")),
        "/shard.css" => ("text/css; charset=utf-8", include_str!("../../assets/shard.css")),
        "/views.css" => ("text/css; charset=utf-8", include_str!("../../assets/views.css")),
        "/icon.svg" => ("image/svg+xml", include_str!("../../assets/icon.svg")),
        "/actions.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/actions.js")),
        "/api.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/api.js")),
        "/app.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/app.js")),
        "/charts.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/charts.js")),
        "/command.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/command.js")),
        "/dialog.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/dialog.js")),
        "/dom.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/dom.js")),
        "/graph.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/graph.js")),
        "/keys.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/keys.js")),
        "/lists.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/lists.js")),
        "/metrics.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/metrics.js")),
        "/panels.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/panels.js")),
        "/shard.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/shard.js")),
        "/views.js" => ("text/javascript; charset=utf-8", include_str!("../../assets/views.js")),
        _ => return None,
    })
}
