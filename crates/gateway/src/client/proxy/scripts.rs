//! Keeps the scripts of a proxy's clients once a host has accepted them, so that a refused request leaves none behind.

use quorate_resp::{Framer, Request, Requests};

use crate::client::context::Client;
use crate::client::driver::{Command, Role, SessionDriver};
use crate::client::merge::Merge;
use crate::client::session::{GatherKind, SentScripts};

/// The beginnings of the replies to an EVAL after which a server doesn't have the script.
const NOT_LOADED: [&[u8]; 3] =
    [b"-ERR Error compiling script", b"-ERR Number of keys", b"-ERR value is not an integer or out of range\r\n"];

impl SentScripts {
    pub(crate) fn on_replies(&mut self, replies: &[u8]) {
        let mut start = 0;
        Framer::of_replies().feed(replies, |frame| {
            if NOT_LOADED.iter().any(|error| replies[start..frame.end].starts_with(error)) {
                self.invalid.push(self.reply_count);
            }
            self.reply_count += 1;
            start = frame.end;
        });
    }
}

impl<S: SessionDriver> Client<'_, S> {
    /// A request joins the next batch.
    #[inline]
    pub(crate) fn note_scripts(&mut self, command: S::Command) {
        if self.links.is_proxy() && matches!(command.role(), Role::Eval | Role::Exec) {
            self.session.sent_scripts.get_or_insert_default();
        }
    }

    /// Keeps the scripts of the first `count` requests of a batch. A host hands a request back if the client may not send it.
    pub(crate) fn keep_answered_scripts(&self, sent: &SentScripts, count: u64) {
        if count == 0 {
            return;
        }
        for queued in self.queue() {
            self.keep_script(queued.command, &queued.words());
        }
        let mut requests = Requests::new(self.driver.input());
        for place in 0..count {
            let Some(Request { words, .. }) = requests.read() else { return };
            if let Some(command) = S::Command::resolve(&words)
                && sent.invalid.binary_search(&place).is_err()
            {
                self.keep_script(command, &words);
            }
        }
    }

    pub(crate) fn keep_script(&self, command: S::Command, words: &[&[u8]]) {
        match command.role() {
            Role::Eval => self.driver.remember_script(words[1]),
            Role::ScriptLoad => self.driver.pin_script(words[2]),
            _ => {}
        }
    }

    /// Sends SCRIPT LOAD to all hosts. The proxy itself compiles nothing, because that takes memory without a limit.
    pub(crate) fn load_at_hosts(&mut self, words: &[&[u8]]) {
        let mut gather = self.new_gather(GatherKind::Nodes, Merge::Any, words);
        gather.add(self.links.topology.primaries.clone());
        gather.add(self.other_nodes());
        self.advance_gather(Box::new(gather));
    }
}
