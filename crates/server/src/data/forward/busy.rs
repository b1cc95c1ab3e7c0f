//! Serves the links of a thread while a busy script keeps it from its turns (`network/net.rs`).
//!
//! Both ends must hear that the other lives, or they would close the link. New batches get BUSY, and SCRIPT KILL works.

use quorate_resp::Requests;
use quorate_route::{End, Message, Stop};
use quorate_stdx::Mono;

use crate::data::forward::links::{Links, OWN};
use crate::data::scripts::{Kill, Kind};
use crate::data::state::Data;

impl Links {
    pub fn serve_busy(&mut self, data: &Data, now: Mono) {
        if !self.is_used {
            return;
        }
        for link in self.outgoing.iter_mut().skip(OWN + 1).filter(|link| link.is_open()) {
            // The answers are read after the script, so this silence is not the owner's.
            link.liveness.on_heard(now);
            if link.liveness.on_tick(now, false) {
                link.wire.send(0, &Message::Ping);
            }
            // The next turn meets an error again.
            let _ = link.wire.flush();
        }
        for link in self.incoming.values_mut() {
            link.wire.is_readable = true;
        }
        self.read_incoming(|| Message::Pong);
        self.arrived.retain(|(link, stream, message)| {
            let (Ok(Message::Run(batch)), Some(link)) = (Message::decode(message), self.incoming.get_mut(link)) else {
                return true;
            };
            let mut end = End { db: batch.db, ..End::default() };
            let refusal = match killed_kind(batch.requests).map(|kind| data.scripts.kill(kind)) {
                Some(Kill::Done) => None,
                Some(Kill::Unkillable) => {
                    Some(b"UNKILLABLE The script has written data already. Wait for its end".to_vec())
                }
                _ => Some(data.scripts.busy_error().wire().to_vec()),
            };
            match refusal {
                None => link.wire.send(*stream, &Message::Output { has_pushes: false, bytes: b"+OK\r\n" }),
                Some(error) => {
                    end.stop = Some(Stop::Refused(error));
                    end.rest = batch.requests.len() as u64;
                }
            }
            link.wire.send(*stream, &Message::End(end));
            false
        });
        for link in self.incoming.values_mut() {
            link.is_broken |= link.wire.flush().is_err();
        }
    }
}

/// The kind of scripts that a batch kills, if it is SCRIPT KILL or FUNCTION KILL. The gateway has checked the user's right.
fn killed_kind(requests: &[u8]) -> Option<Kind> {
    let mut requests = Requests::new(requests);
    let words: Vec<Vec<u8>> = requests.read()?.words.iter().take(3).map(|word| word.to_ascii_lowercase()).collect();
    match words.join(&b' ').as_slice() {
        b"script kill" => Some(Kind::Script),
        b"function kill" => Some(Kind::Function),
        _ => None,
    }
}
