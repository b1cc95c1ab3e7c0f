//! The history of a run: the transactions of all clients, with their times and results.
//!
//! [`json`] writes it as a JSON array of Jepsen's operations, which other checkers can read. docs/internals/jepsen.md describes
//! the format.

use std::fmt;

/// Elements of a list that messages show.
const SHOWN: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// No other append to this key has the same element.
    Append { key: u32, element: u32 },
    /// The list is empty unless the outcome is [`Outcome::Ok`].
    Read { key: u32, list: Vec<u32> },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All steps have taken effect.
    Ok,
    /// No step has taken effect, and none will.
    Fail,
    /// Unknown. The steps may have taken effect, or may still do so.
    Info,
}

/// A request of a client: one command, or several in MULTI and EXEC.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) client: u32,
    /// Before the request was sent, in nanoseconds since the start of the run.
    pub(super) called: u64,
    /// After the reply was read, or the client gave up.
    pub(super) returned: u64,
    pub(super) outcome: Outcome,
    pub(super) steps: Vec<Step>,
}

impl Outcome {
    pub(super) fn word(self) -> &'static str {
        match self {
            Outcome::Ok => "ok",
            Outcome::Fail => "fail",
            Outcome::Info => "info",
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [called, returned] = [self.called, self.returned].map(|at| at as f64 / 1e9);
        write!(f, "client {}, {called:.6} s to {returned:.6} s, {}: ", self.client, self.outcome.word())?;
        for (number, step) in self.steps.iter().enumerate() {
            let comma = if number > 0 { ", " } else { "" };
            match step {
                Step::Append { key, element } => write!(f, "{comma}append {element} to list {key}")?,
                Step::Read { key, list } if self.outcome == Outcome::Ok => {
                    write!(f, "{comma}read list {key}: {}", shown(list))?;
                }
                Step::Read { key, .. } => write!(f, "{comma}read list {key}")?,
            }
        }
        Ok(())
    }
}

/// The end of a list as text.
pub(super) fn shown(list: &[u32]) -> String {
    let hidden = list.len().saturating_sub(SHOWN);
    let elements: Vec<String> = list[hidden..].iter().map(u32::to_string).collect();
    format!("[{}{}]", if hidden > 0 { "... " } else { "" }, elements.join(" "))
}

pub(super) fn json(history: &[Transaction]) -> String {
    // Of equal times, calls come first: such transactions count as concurrent.
    let both = |(index, one): (usize, &Transaction)| [(one.called, false, index), (one.returned, true, index)];
    let mut moments: Vec<(u64, bool, usize)> = history.iter().enumerate().flat_map(both).collect();
    moments.sort_unstable();
    let clients = history.iter().map(|one| one.client + 1).max().unwrap_or(0);
    let mut processes: Vec<u32> = (0..clients).collect();
    let mut text = "[".to_owned();
    for (number, (time, is_return, index)) in moments.into_iter().enumerate() {
        let Transaction { client, outcome, steps, .. } = &history[index];
        let process = &mut processes[*client as usize];
        let kind = if is_return { outcome.word() } else { "invoke" };
        let head = format!("\"index\":{number},\"time\":{time},\"process\":{process},\"type\":\"{kind}\"");
        let values: Vec<String> = steps.iter().map(|step| value(step, is_return && *outcome == Outcome::Ok)).collect();
        let comma = if number > 0 { "," } else { "" };
        text += &format!("{comma}\n{{{head},\"f\":\"txn\",\"value\":[{}]}}", values.join(","));
        if is_return && *outcome == Outcome::Info {
            // In this format, a process ends with its first unknown outcome.
            *process += clients;
        }
    }
    text + "\n]\n"
}

fn value(step: &Step, has_result: bool) -> String {
    match step {
        Step::Append { key, element } => format!("[\"append\",{key},{element}]"),
        Step::Read { key, list } if has_result => {
            let elements: Vec<String> = list.iter().map(u32::to_string).collect();
            format!("[\"r\",{key},[{}]]", elements.join(","))
        }
        Step::Read { key, .. } => format!("[\"r\",{key},null]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_written_in_the_order_of_its_events() {
        let append = Step::Append { key: 7, element: 1 };
        let transaction =
            |client, called, returned, outcome, steps| Transaction { client, called, returned, outcome, steps };
        let history = [
            transaction(0, 10, 40, Outcome::Info, vec![append.clone()]),
            transaction(1, 20, 30, Outcome::Ok, vec![append, Step::Read { key: 7, list: vec![1, 2] }]),
            transaction(0, 50, 60, Outcome::Fail, vec![Step::Read { key: 8, list: vec![] }]),
        ];
        let lines: Vec<serde_json::Value> = serde_json::from_str(&json(&history)).unwrap();
        let heads: Vec<String> =
            lines.iter().map(|line| format!("{} {} {}", line["time"], line["process"], line["type"])).collect();
        let expected = ["10 0 \"invoke\"", "20 1 \"invoke\"", "30 1 \"ok\"", "40 0 \"info\"", "50 2 \"invoke\""];
        assert_eq!(heads[..5], expected);
        assert_eq!(lines[1]["value"], serde_json::json!([["append", 7, 1], ["r", 7, null]]));
        assert_eq!(lines[2]["value"], serde_json::json!([["append", 7, 1], ["r", 7, [1, 2]]]));
        assert_eq!(lines[5]["value"], serde_json::json!([["r", 8, null]]));
    }

    #[test]
    fn long_lists_are_shown_by_their_end() {
        assert_eq!(shown(&[]), "[]");
        assert_eq!(shown(&(1..=10).collect::<Vec<u32>>()), "[... 3 4 5 6 7 8 9 10]");
    }
}
