//! Plays a heavy client. Its work is ordinary, so it must change neither the primary nor the sync set.

use std::time::Duration;

use quorate_client::Client;

use super::read;
use crate::days::dataset::{TAGS, key};
use crate::days::day::{Setting, Step};
use crate::days::site::{Done, Site};
use crate::router::words;

/// The number of requests of a pipe.
const PIPE_LEN: usize = 200_000;
/// Its requests go to this many keys, so that the dataset stays small.
const PIPE_KEYS: usize = 100;
/// Requests that are sent together.
const PIECE: usize = 5000;
/// Most requests that await their replies. These replies fit into the buffers of the connection.
const IN_FLIGHT_MAX: usize = 8 * PIECE;
/// The length of each value of the large hash, bytes.
const FIELD_LEN: usize = 1000;
/// The time in which a machine may be destroyed. A fast machine needs about as long for the work.
const WORK_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy)]
enum Work {
    Pipe,
    ShortScripts,
    LargeRename,
    LargeSet,
    Messages,
}

impl Site {
    /// The client uses a primary's data port, or any client port.
    pub(in crate::days) fn work_heavily(&mut self, step: Step) -> Done {
        use Work::*;
        let (mut client, tag) = self.connect_primary(step)?;
        let mut other_tag = tag;
        if !step.is_quick() {
            // Only the client port takes keys of several slots.
            let is_served = |tag: &usize| client.call(&words(read(*tag))).is_ok_and(|reply| reply.error().is_none());
            other_tag = (0..TAGS.len()).rfind(is_served).unwrap_or(tag);
            client = self.connect_plain(self.target(step, true)?)?;
        }
        let client = &mut client;
        let work = step.choose(&[Pipe, ShortScripts, LargeRename, LargeSet, Messages]).unwrap_or(Pipe);
        self.note(format!("# Left out: a heavy client, {work:?}."));
        self.schedule_destruction(step, WORK_TIME)?;
        let piped = |number: usize| key(tag, &format!("piped{}", number % PIPE_KEYS));
        let large = key(other_tag, "heavy");
        let large_len = if self.model.has(Setting::Maxmemory) { 8 << 20 } else { 32 << 20 };
        match work {
            Pipe => self.pipe(client, PIPE_LEN, |number| words(format!("SET {} {number}", piped(number))))?,
            ShortScripts => self.pipe(client, PIPE_LEN, |number| {
                words(format!("EVAL return(redis.call('INCR',KEYS[1])) 1 {}", piped(number)))
            })?,
            Messages => self.pipe(client, PIPE_LEN, |number| words(format!("PUBLISH heavy {number}")))?,
            LargeRename => {
                let rebuilt = key(tag, "rebuilt");
                let value = "x".repeat(FIELD_LEN);
                self.pipe(client, large_len / FIELD_LEN, |field| words(format!("HSET {rebuilt} {field} {value}")))?;
                self.pipe(client, 1, |_| words(format!("RENAME {rebuilt} {large}")))?;
            }
            LargeSet => {
                // That setting lowers `proto-max-bulk-len`.
                let len = if self.model.has(Setting::LargeValue) { 1_000_000 } else { large_len };
                self.pipe(client, 1, |_| vec!["SET".to_owned(), large.clone(), "x".repeat(len)])?;
            }
        }
        self.pipe(client, 1, |_| words(format!("UNLINK {large}")))
    }

    /// Sends `count` requests ahead of their replies. Waits until all have succeeded, or a machine is destroyed.
    pub(super) fn pipe(&mut self, client: &mut Client, count: usize, request: impl Fn(usize) -> Vec<String>) -> Done {
        let name = request(0).remove(0);
        let mut sent = 0;
        let mut answered = 0;
        while answered < count && self.destroyed().is_empty() {
            if sent < count && sent - answered + PIECE <= IN_FLIGHT_MAX {
                let end = count.min(sent + PIECE);
                for number in sent..end {
                    client.push(&request(number));
                }
                client.flush().map_err(|error| format!("{name} fails: {error}"))?;
                sent = end;
                self.sleep(Duration::ZERO)?;
            } else {
                self.await_success(client, &name)?;
                answered += 1;
            }
        }
        Ok(())
    }
}
