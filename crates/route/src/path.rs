//! Decides whether a proxy reaches a primary directly, or by a detour through another host.
//!
//! A silent link may only be slow. So the proxy keeps it until the primary has answered on a detour.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LinkState {
    Answers,
    /// Its first try has just begun.
    Untried,
    /// It is down or silent.
    Fails,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Path {
    /// A detour is closed.
    Direct,
    /// Requests wait for the direct link, while a detour is opened.
    TryDetour,
    /// The direct link is opened anew, until it answers.
    Detour,
}

pub fn choose_path(direct: LinkState, detour: LinkState) -> Path {
    match (direct, detour) {
        (LinkState::Answers, _) => Path::Direct,
        (_, LinkState::Answers) => Path::Detour,
        (LinkState::Untried, _) => Path::Direct,
        (LinkState::Fails, _) => Path::TryDetour,
    }
}
