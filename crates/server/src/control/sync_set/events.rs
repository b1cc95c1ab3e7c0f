//! The events of the sync set as lines of the log, and in the server's record.

use quorate_syncset::{Addr, Closed, Event};
use quorate_topology::RecordKind;

use crate::data::state::Data;
use crate::os::log;

/// Writes an event to the log. An obstacle that an operator must remove also goes into the errors for clients.
pub(super) fn announce(data: &Data, event: &Event) {
    record(data, event);
    let name = |addr: &Addr| data.named(&shown(addr));
    let explain = |text: String| {
        log::warning(&text);
        data.commit_point.leadership().explain(&text);
    };
    match event {
        Event::Founded { .. } => log::notice("Writes are accepted from now on: the sync set has its first replica"),
        Event::Elected { term } => log::notice(&format!("This server leads its shard in term {term}")),
        Event::Joined { replica } => log::notice(&format!("Replica {} is in the sync set from now on", name(replica))),
        Event::Slow { host, delay, of_others } => log::warning(&format!(
            "{} takes {delay:.1?} for a write, and the other hosts {of_others:.1?}. Check its disk and its network",
            name(host)
        )),
        Event::Removed { replica, silent_for } if silent_for.is_zero() => {
            log::warning(&format!("Replica {} doesn't keep up. Writes no longer wait for it", name(replica)))
        }
        Event::Removed { replica, silent_for } => log::warning(&format!(
            "Replica {} was silent for {} ms. Writes no longer wait for it",
            name(replica),
            silent_for.as_millis()
        )),
        Event::Deposed { term, by } => {
            log::warning(&format!("{} leads this shard in term {term}, and this server no longer does", name(by)))
        }
        Event::Retired { voter } => log::notice(&format!("{} no longer votes in this shard", name(voter))),
        Event::Left { shard } => log::notice(&format!("This server has left the shard {shard}")),
        Event::Outdone { by } => explain(format!("{} has more data than this server. Promote that one", name(by))),
        Event::Misses { voter } => explain(format!(
            "This server has lost acknowledged writes, and {} may have them. Start that server",
            name(voter)
        )),
        Event::Duplicate { of } => explain(format!(
            "{} has the id of this server, so this directory is a copy. Stop this server, and see quorate init --from",
            name(of)
        )),
        Event::OldDisk => log::warning(
            "This directory is from before the other voters joined, and lacks acknowledged writes. This server stops leading",
        ),
        Event::Alone => log::warning("Writes are acknowledged with one copy, until a replica has synced"),
        Event::AcceptedLoss => {
            log::warning("This server leads without the data of the silent members (sync-accept-loss)")
        }
        Event::Waits(why) => log::warning(&format!("Writes wait: {}", reason(*why))),
    }
}

/// The reason for the log and for SYNCSET INFO.
pub fn reason(why: Closed) -> &'static str {
    match why {
        Closed::Follows => "this server is a replica",
        Closed::NeedsReplica => "no replica with sync-replication has connected yet",
        Closed::NoMajority => "a majority of the shard's voters can't be reached",
        Closed::Incomplete => "this server may lack acknowledged writes that other members have",
        Closed::AwaitsMembers => "silent members may have acknowledged writes that this server lacks",
        Closed::AwaitsPromises => "the previous leader's lease has not expired yet",
        Closed::Deposed => "another server leads this shard",
    }
}

/// A server may not know its own address.
fn shown(addr: &Addr) -> String {
    if addr.host == super::UNKNOWN_HOST { "this server".to_owned() } else { addr.to_string() }
}

fn record(data: &Data, event: &Event) {
    let text = match event {
        Event::Founded { .. } => "formed the sync set with its first replica".to_owned(),
        Event::Joined { replica } => format!("added {replica} to the sync set"),
        Event::Slow { host, delay, of_others } => {
            format!("found that {} takes {delay:.1?} for a write, and the other hosts {of_others:.1?}", shown(host))
        }
        Event::Removed { replica, silent_for } if silent_for.is_zero() => {
            format!("removed {replica} from the sync set, because it did not keep up")
        }
        Event::Removed { replica, .. } => format!("removed {replica} from the sync set, because it was silent"),
        Event::Retired { voter } => format!("retired the voter {voter}"),
        Event::Alone => "began to acknowledge writes with one copy".to_owned(),
        Event::AcceptedLoss => "went on without the data of silent members".to_owned(),
        _ => return,
    };
    data.record(RecordKind::SyncSet, &text);
}
