//! The requests before PSYNC, in the order of Redis' replicas.
//!
//! ```text
//!   PING ─► AUTH?, REPLCONF listening-port, ip-address?, capa, version, cluster-primary? ─► INFO? ─► PSYNC
//!           └─────────────────────── sent together, answered in order ───────────────┘
//! ```
//!
//! PING must be answered, but the answer may be an error about missing permission. AUTH must succeed. REPLCONFs may
//! fail, because an older primary doesn't know all of them. But in a cluster, another node may have got the address of
//! our primary. It says so in its reply to `cluster-primary`, which ends the attempt.
//!
//! INFO shows the primary's lineage and the `run_id` of its process, which `guard.rs` uses to judge datasets. If INFO fails,
//! only the snapshot itself is judged. A server that neither refuses datasets nor sets any aside doesn't send it.

use std::collections::VecDeque;

use quorate_stdx::{Offset, ReplId};

use crate::LinkId;
use crate::event::LinkEvent;
use crate::replication::Cx;
use crate::wire::{Origin, Reply, Request};

use super::Output;
use super::rejoining::Rejoin;

/// The first word of the error of a node that is not the expected primary.
const WRONG_NODE: &str = "WRONGNODE";

/// A request that waits for its reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Ping,
    Auth,
    Replconf(&'static str),
    Info,
    Psync,
}

/// The effect of a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advance {
    /// More replies are awaited.
    Stay,
    /// PSYNC must be sent.
    Ask,
    /// PSYNC was answered.
    Answered(Box<Reply>),
    /// This attempt has failed. The reason is already announced.
    Fail,
}

#[derive(Debug)]
pub(super) struct Handshake {
    awaited: VecDeque<Step>,
    /// The ID that the primary must have in the cluster; `None` for any server.
    node: Option<ReplId>,
    pub(super) origin: Origin,
    /// The position from which PSYNC asked to continue.
    pub(super) from: Option<(ReplId, Offset)>,
    pub(super) rejoin: Option<Rejoin>,
}

impl Handshake {
    /// The caller has already sent PING.
    pub(super) fn new(node: Option<ReplId>) -> Handshake {
        Handshake { awaited: [Step::Ping].into(), node, origin: Origin::default(), from: None, rejoin: None }
    }

    /// Whether PSYNC was sent and not answered yet.
    pub(super) fn has_asked(&self) -> bool {
        self.awaited.front() == Some(&Step::Psync)
    }

    /// Records that the caller sends PSYNC.
    pub(super) fn ask(&mut self, from: Option<(ReplId, Offset)>, rejoin: Option<Rejoin>) {
        self.rejoin = rejoin;
        self.from = from;
        self.awaited.push_back(Step::Psync);
    }

    pub(super) fn advance(&mut self, cx: &mut Cx<'_>, link: LinkId, reply: Reply) -> Advance {
        if reply == Reply::KeepAlive {
            return Advance::Stay;
        }
        let Some(step) = self.awaited.pop_front() else { return Advance::Stay };
        match (step, reply) {
            (Step::Ping, Reply::Error(error)) if !is_about_permission(&error) => {
                cx.announce(LinkEvent::BadPing { error });
                Advance::Fail
            }
            (Step::Ping, _) => {
                cx.announce(LinkEvent::Answered);
                self.introduce(cx, link);
                Advance::Stay
            }
            (Step::Auth, Reply::Error(error)) => {
                cx.announce(LinkEvent::AuthFailed { error });
                Advance::Fail
            }
            (Step::Replconf(_), Reply::Error(error)) if error.starts_with(WRONG_NODE) => {
                cx.announce(LinkEvent::OtherNode { error });
                Advance::Fail
            }
            (Step::Replconf(option), Reply::Error(error)) => {
                if option == "sync-member" && !is_about_permission(&error) {
                    self.origin.is_plain = true;
                }
                cx.announce(LinkEvent::ReplconfIgnored { option, error });
                self.next(cx, link)
            }
            (Step::Info, Reply::Info(origin)) => {
                self.origin = Origin { is_plain: origin.is_plain || self.origin.is_plain, ..origin };
                Advance::Ask
            }
            (Step::Info, _) => Advance::Ask,
            (Step::Psync, reply) => Advance::Answered(Box::new(reply)),
            (Step::Auth | Step::Replconf(_), _) => self.next(cx, link),
        }
    }

    fn introduce(&mut self, cx: &mut Cx<'_>, link: LinkId) {
        let config = cx.config;
        let mut put = |step, request| {
            self.awaited.push_back(step);
            cx.push(Output::Send { link, request });
        };
        if let Some(password) = config.password.clone() {
            put(Step::Auth, Request::Auth { user: config.user.clone(), password });
        }
        put(Step::Replconf("listening-port"), Request::ListeningPort(config.port));
        if let Some(ip) = config.announce_ip.clone() {
            put(Step::Replconf("ip-address"), Request::IpAddress(ip));
        }
        put(Step::Replconf("capa"), Request::Capabilities);
        put(Step::Replconf("version"), Request::Version(config.version.clone()));
        if let Some((id, shard)) = config.member {
            put(Step::Replconf("sync-member"), Request::Member(id, shard));
        }
        if let Some(node) = self.node {
            put(Step::Replconf("cluster-primary"), Request::ClusterPrimary(node));
        }
    }

    /// Decides the next step once all requests that were sent together are answered.
    fn next(&mut self, cx: &mut Cx<'_>, link: LinkId) -> Advance {
        if !self.awaited.is_empty() {
            return Advance::Stay;
        }
        let needs_info = cx.config.refuse_empty_primary || cx.config.sets_aside || cx.config.has_shard();
        if !needs_info {
            return Advance::Ask;
        }
        self.awaited.push_back(Step::Info);
        cx.push(Output::Send { link, request: Request::Info });
        Advance::Stay
    }
}

/// Whether an error reply to PING only means that AUTH must come first, or that we may not use PING.
fn is_about_permission(error: &str) -> bool {
    ["NOAUTH", "NOPERM", "ERR operation not permitted"].iter().any(|start| error.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_permission_are_an_answer_to_ping() {
        for error in ["NOAUTH Authentication required.", "NOPERM no", "ERR operation not permitted"] {
            assert!(is_about_permission(error), "{error}");
        }
        for error in ["ERR foo", "MASTERDOWN Link with MASTER is down", "LOADING x", ""] {
            assert!(!is_about_permission(error), "{error}");
        }
    }
}
