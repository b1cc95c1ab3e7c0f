//! Serves the links of a thread while a busy script keeps it from its turns (`network/net.rs`).
//!
//! Both ends must hear that the other lives, or they would close the link. New batches get BUSY, and SCRIPT KILL works.

use quorate_gateway::Availability;
use quorate_resp::Requests;
use quorate_stdx::Mono;

use crate::data::forward::links::Links;
use crate::data::scripts::{Kill, Kind};
use crate::data::state::Data;

impl Links {
    pub fn serve_busy(&mut self, data: &Data, now: Mono) {
        if !self.is_used {
            return;
        }
        self.gateway.ping_while_busy(now);
        self.flush_outgoing();
        for link in self.accepted.values_mut() {
            link.transport.is_readable = true;
        }
        self.readable = self.accepted.keys().copied().collect();
        self.read_incoming(|| now, || Availability::IsBusy);
        self.primary.answer_while_busy(|requests| kill_script(data, requests).map(|()| &b"+OK\r\n"[..]));
        self.flush_incoming();
    }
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
