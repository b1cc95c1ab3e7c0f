//! Lets the links of a proxy rest while it doesn't use them, so that a host pays only for the proxies that use it.
//!
//! A resting link stays open, pings seldom, and gets no grants. It still brings each new layout, and shows whether the host could serve.
//! A request first wakes it with a ping, whose answer comes with a new grant.

use quorate_stdx::Mono;

use crate::client::context::Client;
use crate::client::driver::SessionDriver;
use crate::client::links::{Links, OWN, Outgoing};
use crate::client::proxy::path::Target;
use crate::client::session::Task;
use crate::planted::Planted;
use crate::timers::REST_AFTER;
use crate::wire::frame::PING_STREAM;
use crate::wire::message::Message;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Awake,
    Resting,
    /// Requests wait for the owner's next answer.
    Waking,
}

impl Outgoing {
    /// Keeps the link awake, or begins to wake it.
    #[inline]
    pub(crate) fn note_use(&mut self, now: Mono) {
        self.used_at = now;
        if self.liveness.activity == Activity::Resting {
            self.liveness.activity = Activity::Waking;
            self.liveness.on_pinged(now);
            self.send(PING_STREAM, &Message::Ping);
        }
    }

    pub(crate) fn is_waking(&self) -> bool {
        self.liveness.activity == Activity::Waking
    }
}

impl Links {
    /// Runs at each sweep of a proxy, after the clients have noted their links.
    pub(crate) fn rest_unused_links(&mut self, now: Mono) {
        // Any host may be the next primary, or carry a detour.
        let has_doubt = self.topology.primaries.iter().any(|primary| self.is_in_doubt(primary, now));
        let needs_all = has_doubt || self.bugs.has(Planted::NeverRests);
        for link in self.outgoing.iter_mut().skip(OWN + 1) {
            if needs_all || !link.is_ready() {
                link.note_use(now);
            } else if link.liveness.activity == Activity::Awake && now.since(link.used_at) >= REST_AFTER {
                link.liveness.activity = Activity::Resting;
                link.liveness.on_pinged(now);
                link.send(PING_STREAM, &Message::Rest);
            }
        }
    }

    fn is_in_doubt(&self, primary: &Target, now: Mono) -> bool {
        let Some(link) = self.find(primary).map(|link| &self.outgoing[link]) else { return true };
        !link.answers() || link.liveness.is_answer_late(now)
    }

    /// Whether a request may wait only because its link has rested.
    pub(crate) fn is_any_waking(&self) -> bool {
        self.outgoing.iter().any(|link| link.is_waking() && link.answers())
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// A client uses its remote sessions while it has a request, or waits for pushes.
    pub(crate) fn note_used_links(&mut self) {
        let has_request = !matches!(self.session.task, Task::None);
        let listens = self.state().tracking.is_some() || self.links.subscribers.contains(&self.id);
        if has_request || listens {
            for remote in &self.session.remotes {
                self.links.outgoing[remote.link].note_use(self.now);
            }
        }
    }
}
