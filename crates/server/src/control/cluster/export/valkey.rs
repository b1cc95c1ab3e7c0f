//! The protocol in which Valkey 9 moves slots. A Valkey node refuses our own.
//!
//! ```text
//!  source                                            target
//!   ESTABLISH, which it answers ───────────────────►
//!   ACK, the keys, and clients' writes ────────────►
//!   SNAPSHOT-EOF ──────────────────────────────────►
//!                                  ◄── REQUEST-PAUSE
//!   the last writes, and PAUSED ───────────────────►
//!                               ◄── REQUEST-FAILOVER
//!   FAILOVER-GRANTED ──────────────────────────────► claims the slots with an epoch of its own
//! ```
//!
//! The target confirms no bytes. But it executes everything in order. So it has all writes when it reads the grant,
//! even if the source has let clients write for a while after PAUSED. Both sides send ACK to show that they are alive.

use quorate_cluster::{NodeFlags, SavedNode};
use quorate_resp::Reply;

use super::Job;

/// The stages of an export to a Valkey node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Copying,
    /// SNAPSHOT-EOF is sent.
    Copied,
    /// The target is ready for PAUSED.
    Following,
    /// PAUSED is sent.
    Paused,
    /// The target asks for the slots.
    Asked,
    Granted,
}

impl Stage {
    /// The stage after the last word of a request from the target.
    pub(super) fn after(self, line: &str) -> Stage {
        match line {
            "REQUEST-PAUSE" => self.max(Stage::Following),
            "REQUEST-FAILOVER" => self.max(Stage::Asked),
            _ => self,
        }
    }

    /// The next request and the stage after it, if one is due. `is_complete` means that all keys have been sent, and
    /// `is_drained` that writes are held back and the last one has been sent.
    pub(super) fn next(self, is_complete: bool, is_drained: bool) -> Option<(&'static str, Stage)> {
        match self {
            Stage::Copying if is_complete => Some(("SNAPSHOT-EOF", Stage::Copied)),
            Stage::Following if is_drained => Some(("PAUSED", Stage::Paused)),
            _ => None,
        }
    }
}

/// Whether an error shows that the target does not know our protocol.
pub(super) fn is_unknown_syntax(error: &std::io::Error) -> bool {
    error.to_string() == "syntax error"
}

/// The request that offers the slots.
pub(super) fn offer(job: &Job) -> Vec<Vec<u8>> {
    job.request(&[b"ESTABLISH", b"SOURCE", &job.me.digits(), b"NAME", &job.id.digits()])
}

/// Whether a Valkey node will never take the slots: the migration has ended there, and the node owns none of them. Its
/// replies to CLUSTER GETSLOTMIGRATIONS and CLUSTER NODES say so. If it has taken the slots, its claim on the bus says
/// more.
pub(super) fn has_refused(migrations: &Reply, nodes: &Reply, job: &Job) -> bool {
    let (Reply::Array(migrations), Reply::Bulk(nodes)) = (migrations, nodes) else { return false };
    let id = job.id.digits();
    let ours = migrations.iter().find(|migration| field(migration, b"name") == Some(&id[..]));
    // A node that has restarted does not list it.
    let has_ended = ours.is_none_or(|migration| {
        let state = field(migration, b"state").unwrap_or_default();
        [&b"success"[..], b"failed", b"cancelled"].contains(&state)
    });
    let mut lines = nodes.split(|&byte| byte == b'\n').filter_map(|line| SavedNode::parse_line(line).ok());
    let target = lines.find(|node| node.flags.any(NodeFlags::MYSELF));
    has_ended && target.is_some_and(|node| node.slots.intersection(&job.slots).is_empty())
}

fn field<'r>(migration: &'r Reply, name: &[u8]) -> Option<&'r [u8]> {
    let Reply::Array(items) = migration else { return None };
    items.as_chunks::<2>().0.iter().find_map(|pair| match pair {
        [Reply::Bulk(key), Reply::Bulk(value)] if key == name => Some(&value[..]),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use quorate_cluster::{NodeId, Slots};

    use super::*;

    fn job() -> Job {
        let id = |digit: u8| NodeId::parse(&[digit; 40]).expect("forty digits");
        let slots = Slots::of_range(5, 7).union(&Slots::of_range(9, 9));
        Job { id: id(b'1'), me: id(b'2'), slots, ip: String::new(), port: 0 }
    }

    #[test]
    fn the_offer_has_the_words_of_valkey() {
        let words: Vec<String> = offer(&job()).into_iter().map(|word| String::from_utf8(word).unwrap()).collect();
        let id = "1".repeat(40);
        let me = "2".repeat(40);
        let expected = format!("CLUSTER SYNCSLOTS ESTABLISH SOURCE {me} NAME {id} SLOTSRANGE 5 7 9 9");
        assert_eq!(words.join(" "), expected);
    }

    #[test]
    fn each_request_waits_for_the_one_of_the_target() {
        let stage = Stage::Copying;
        assert_eq!(stage.next(false, true), None);
        assert_eq!(stage.next(true, true), Some(("SNAPSHOT-EOF", Stage::Copied)));
        assert_eq!(Stage::Copied.next(true, true), None);
        let stage = ["*3", "$7", "CLUSTER", "$9", "SYNCSLOTS", "$13", "REQUEST-PAUSE"]
            .into_iter()
            .fold(Stage::Copied, Stage::after);
        assert_eq!((stage, stage.next(true, false)), (Stage::Following, None));
        assert_eq!(stage.next(true, true), Some(("PAUSED", Stage::Paused)));
        assert_eq!(Stage::Paused.after("ACK"), Stage::Paused);
        assert_eq!(Stage::Paused.after("REQUEST-FAILOVER"), Stage::Asked);
        assert_eq!(Stage::Asked.next(true, true), None);
    }

    #[test]
    fn a_node_has_refused_once_its_migration_has_ended_without_the_slots() {
        let bulk = |text: &str| Reply::Bulk(text.as_bytes().to_vec());
        let migrations = |state: &str| {
            let id = "1".repeat(40);
            Reply::Array(vec![Reply::Array(["name", &id, "state", state].map(bulk).to_vec())])
        };
        let owning = |slots: &str| {
            let target = "3".repeat(40);
            let source = "2".repeat(40);
            let lines = format!(
                "{target} 127.0.0.1:2@3 myself,master - 0 0 2 connected {slots}\n\
                 {source} 127.0.0.1:1@2 master - 0 0 1 connected 0-9\n"
            );
            bulk(&lines)
        };
        let job = job();
        for (state, slots, expected) in [
            ("failed", "100-200", true),
            ("failed", "7 100-200", false),
            ("failover-requested", "100-200", false),
            ("cleaning-up", "100-200", false),
            ("success", "5-7 9", false),
        ] {
            assert_eq!(has_refused(&migrations(state), &owning(slots), &job), expected, "{state} with {slots}");
        }
        assert!(has_refused(&Reply::Array(Vec::new()), &owning("100-200"), &job), "it has restarted");
        assert!(!has_refused(&Reply::Error(b"ERR no".to_vec()), &owning("100-200"), &job));
    }
}
