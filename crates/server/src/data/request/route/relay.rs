//! Decides which requests a former primary relays.
//!
//! After a FAILOVER, clients still send requests to the old primary. Some client libraries pass READONLY on to the
//! application, and without Sentinels they find no other server. So for `failover-relay-time` the old primary connects
//! such a client to the new one (`control/relay.rs`). Then all its requests go there, so it reads its own writes.
//!
//! Requests that neither read nor write data are still answered here. An operator who asks for INFO gets that of this
//! server.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_commands::Flags;
use quorate_config::Config;

use crate::data::clients::client::{Kind, ReplyMode, Session};
use crate::data::published::{Following, Published, Role};
use crate::data::request::gates::Gate;
use crate::data::request::table::Command;
use crate::data::state::Data;

/// Returns the gate for a request that concerns the new primary; `None` if this replica answers it as usual. `writes`
/// says whether the request writes.
#[cold]
pub fn divert(data: &Data, published: &Published, session: &Session, command: &Command, writes: bool) -> Option<Gate> {
    let Role::Replica(Following { relays_until: Some(until), .. }) = published.role else { return None };
    if data.mono() >= until || !concerns_data(session, command, writes) {
        return None;
    }
    if published.handover {
        // The new primary has not confirmed its role.
        return writes.then_some(Gate::Wait);
    }
    if let Some(watch) = &session.watch {
        // The new primary does not know the watched keys. So the transaction must fail, and the client repeats it.
        watch.flag.store(true, Ordering::Release);
        return session.transaction.is_some().then_some(Gate::Open);
    }
    may_leave(&data.config.load(), session).then_some(Gate::Relay)
}

fn concerns_data(session: &Session, command: &Command, writes: bool) -> bool {
    let flags = command.spec.flags;
    let reads = flags.has(Flags::READONLY) && !session.readonly;
    writes || reads || flags.has(Flags::MAY_REPLICATE) || command.spec.name == "watch"
}

/// Whether a connection to the new primary can replace this one. It can if it needs no other login than replication, and
/// no state that is lost on the way. A Sentinel must never take the new primary for this server.
fn may_leave(config: &Config, session: &Session) -> bool {
    session.kind == Kind::Normal
        && !session.observes
        && !session.stays
        && session.replies == ReplyMode::On
        && session.tracking.is_none()
        && !session.is_subscriber()
        && session.transaction.as_ref().is_none_or(|transaction| !transaction.broken)
        && session.user_name() == login(config)
}

/// The user as which replication logs in.
fn login(config: &Config) -> &[u8] {
    let replication = &config.replication;
    let user = replication.user.as_ref().filter(|_| replication.password.is_some());
    user.map_or(b"default", |user| user.as_bytes())
}

/// Replaces the timeout in a blocked request by the time that is left. Zero would mean that it waits forever.
pub fn set_time_left(name: &str, words: &mut [Vec<u8>], left: Duration) {
    let millis = left.as_millis().max(1);
    let block = || words.iter().position(|word| word.eq_ignore_ascii_case(b"block")).map(|at| at + 1);
    let (at, text) = match name {
        "xread" | "xreadgroup" => (block(), millis.to_string()),
        "blmpop" | "bzmpop" => (Some(1), seconds(millis)),
        _ => (words.len().checked_sub(1), seconds(millis)),
    };
    if let Some(word) = at.and_then(|at| words.get_mut(at)) {
        *word = text.into_bytes();
    }
}

fn seconds(millis: u128) -> String {
    format!("{}.{:03}", millis / 1000, millis % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_request_goes_on_with_the_time_that_is_left() {
        let table = [
            ("blpop", "BLPOP a b 10", "BLPOP a b 2.050"),
            ("blmove", "BLMOVE a b LEFT RIGHT 10", "BLMOVE a b LEFT RIGHT 2.050"),
            ("bzmpop", "BZMPOP 10 1 a MIN", "BZMPOP 2.050 1 a MIN"),
            ("xread", "XREAD COUNT 1 block 10000 STREAMS a $", "XREAD COUNT 1 block 2050 STREAMS a $"),
        ];
        for (name, before, after) in table {
            let mut words: Vec<Vec<u8>> = before.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            set_time_left(name, &mut words, Duration::from_millis(2050));
            assert_eq!(String::from_utf8(words.join(&b' ')).unwrap(), after);
        }
        let mut words = vec![b"BLPOP".to_vec(), b"a".to_vec(), b"1".to_vec()];
        set_time_left("blpop", &mut words, Duration::ZERO);
        assert_eq!(words[2], b"0.001");
    }
}
