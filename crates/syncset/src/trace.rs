//! Formats inputs and outputs as short lines of a trace. A membership looks like `2.7 b01: a01 b01 | f01`: term,
//! version, leader, sync set, and the other voters.

use quorate_stdx::ReplId;

use crate::{Data, Input, Membership, Output, Request, Rule, Verdict};

pub(crate) struct Line {
    pub(crate) text: String,
    /// A renewal, which is worth a line only the first time.
    pub(crate) is_renewal: bool,
}

/// `None` for inputs that come all the time.
pub(crate) fn input_line(input: &Input) -> Option<Line> {
    let mut is_renewal = false;
    let text = match input {
        Input::Timeout | Input::Report(_) | Input::Saved { .. } => return None,
        Input::Asked { request, .. } => {
            is_renewal = matches!(request, Request::Propose { .. });
            format!("< {}", request_text(request))
        }
        Input::Replied { reply, .. } => {
            is_renewal = matches!(reply.verdict, Verdict::Accepted { .. });
            format!("< {} at {}: {}", short(&reply.by), reply.term, verdict_text(&reply.verdict))
        }
        Input::Loaded { .. }
        | Input::Lead { .. }
        | Input::Follow
        | Input::Replaced
        | Input::Force
        | Input::Leave { .. }
        | Input::Retire { .. } => format!("< {input:?}"),
    };
    Some(Line { text, is_renewal })
}

/// `None` for leases.
pub(crate) fn output_line(output: &Output) -> Option<Line> {
    let mut is_renewal = false;
    let text = match output {
        Output::Lease { .. } => return None,
        Output::Store(saved) => format!("> Store {}", if saved.is_complete { "complete" } else { "lacking" }),
        Output::Save { number, .. } => format!("> Save {number}"),
        Output::Send { to, request } => {
            is_renewal = matches!(request, Request::Propose { .. });
            format!("> {}: {}", to.host, request_text(request))
        }
        Output::Answer { reply, .. } => {
            is_renewal = matches!(reply.verdict, Verdict::Accepted { .. });
            format!("> {}: {}", reply.term, verdict_text(&reply.verdict))
        }
        Output::Rule(Rule::Open { term, replicas }) => format!("> Open {term}: {}", all(replicas)),
        Output::Rule(Rule::Closed(reason)) => format!("> Closed {reason:?}"),
        Output::Leader { at } => format!("> Leader {}", at.host),
        Output::Resume => "> Resume".into(),
        Output::Announce(event) => format!("> {event:?}"),
    };
    Some(Line { text, is_renewal })
}

fn short(id: &ReplId) -> &str {
    &id.as_str()[..3]
}

fn all<'a>(ids: impl IntoIterator<Item = &'a ReplId>) -> String {
    ids.into_iter().map(short).collect::<Vec<_>>().join(" ")
}

fn membership_text(membership: &Membership) -> String {
    let Membership { term, version, leader, sync, voters, .. } = membership;
    let others = voters.keys().filter(|id| !sync.contains(*id));
    format!("{term}.{version} {}: {} | {}", short(leader), all(sync), all(others))
}

fn maybe(membership: Option<&Membership>) -> String {
    membership.map_or("nothing".into(), membership_text)
}

fn request_text(request: &Request) -> String {
    match request {
        Request::Ask { .. } => "Ask".into(),
        Request::Compare { .. } => "Compare".into(),
        Request::Elect { term, candidate, knows, .. } => {
            format!("Elect {} at {term}, knows {}.{}", short(candidate), knows.0, knows.1)
        }
        Request::Propose { membership, .. } => format!("Propose {}", membership_text(membership)),
        Request::Resign { term, .. } => format!("Resign {term}"),
    }
}

fn verdict_text(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Known { membership, data } => {
            let data = data.map(|Data { at, is_complete, .. }| (at.end.0, is_complete));
            format!("knows {}, has {data:?}", maybe(membership.as_ref()))
        }
        Verdict::Granted { after } => format!("votes, after {after:?}"),
        Verdict::Accepted { stored, .. } => format!("accepts {}.{}", stored.0, stored.1),
        Verdict::Refused { membership } => format!("refuses, knows {}", maybe(membership.as_ref())),
    }
}
