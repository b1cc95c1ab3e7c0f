//! Serves the links of a thread while a busy script keeps it from its turns (`network/net.rs`).
//!
//! Both ends must hear that the other lives, or they would close the link. New batches get BUSY, and SCRIPT KILL works.

use quorate_gateway::{Batch, End, Message, Stop};
use quorate_resp::Requests;
use quorate_stdx::Mono;

use crate::data::forward::links::{Incoming, Links};
use crate::data::scripts::{Kill, Kind};
use crate::data::state::Data;

impl Links {
    pub fn serve_busy(&mut self, data: &Data, now: Mono) {
        if !self.is_used {
            return;
        }
        self.gateway.ping_while_busy(now);
        self.flush_outgoing();
        for link in self.incoming.values_mut() {
            link.wire.transport.is_readable = true;
        }
        self.read_incoming(|| now, || Message::Pong);
        for arrived in std::mem::take(&mut self.arrived_messages) {
            if let Ok(Message::Run(batch)) = Message::decode(&arrived.message)
                && let Some(link) = self.incoming.get_mut(&arrived.link)
            {
                answer_busy(data, link, arrived.stream, &batch);
            } else {
                self.arrived_messages.push_back(arrived);
            }
        }
        for link in self.incoming.values_mut() {
            link.flush();
        }
    }
}

/// Refuses a batch, unless it kills the busy script.
fn answer_busy(data: &Data, link: &mut Incoming, stream: u64, batch: &Batch<'_>) {
    let mut end = End { db: batch.db, ..End::default() };
    // A proxy's client may not kill the script, because its rights can't be checked here.
    let requests = if link.proxy.is_some() { &[] } else { batch.requests };
    let wire = &mut link.wire;
    match kill_script(data, requests) {
        Ok(()) => wire.send(stream, &Message::Output { has_pushes: false, bytes: b"+OK\r\n" }),
        Err(error) => {
            end.stop = Some(Stop::Refused(error));
            end.rest = batch.requests.len() as u64;
        }
    }
    wire.send(stream, &Message::End(end));
}

/// # Errors
/// The error for the client, if the requests don't kill the script.
fn kill_script(data: &Data, requests: &[u8]) -> Result<(), Vec<u8>> {
    let busy = || data.scripts.busy_error().wire().to_vec();
    let kind = killed_kind(requests).ok_or_else(busy)?;
    match data.scripts.kill(kind) {
        Kill::Done => Ok(()),
        Kill::Unkillable => {
            Err(b"UNKILLABLE The script has written data already. Wait for its end, or restart its primary".to_vec())
        }
        _ => Err(busy()),
    }
}

/// The kind of scripts that a batch kills, if it is SCRIPT KILL or FUNCTION KILL. The gateway has checked the user's right.
fn killed_kind(requests: &[u8]) -> Option<Kind> {
    let mut requests = Requests::new(requests);
    let request = requests.read()?;
    let words: Vec<Vec<u8>> = request.words.iter().take(3).map(|word| word.to_ascii_lowercase()).collect();
    match words.join(&b' ').as_slice() {
        b"script kill" => Some(Kind::Script),
        b"function kill" => Some(Kind::Function),
        _ => None,
    }
}
