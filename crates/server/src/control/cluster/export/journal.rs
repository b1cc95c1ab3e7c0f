//! Carries the journal's state along with slots: the proof for recorders that both nodes have the same keys, and a standby's positions.

use quorate_cluster::{Slots, TransferId};
use quorate_journal::{Inheritance, Mark, Record};
use quorate_keyspace::Member;
use quorate_stdx::ReplId;

use crate::data::journal::request;
use crate::persist::Storage;

/// Logs the `Give`, and appends the requests for the target. Writes to the slots wait, and the target has been sent all earlier ones.
pub(super) fn give(data: &Storage, member: &mut Member, id: TransferId, slots: &Slots, out: &mut Vec<u8>) {
    let transfer = ReplId::parse(&id.digits()).expect("both IDs have 40 hexadecimal digits");
    member.enter();
    let published = data.published();
    let branches = Mark::ends_of(&data.lineage());
    let mut journal = data.journal.lock();
    if published.leads() && !published.handover {
        journal.log(&data.replog, &Record::Give { transfer, slots: slots.clone() });
        // The target may lose its proof together with the keys. A recorder then learns here that there was one.
        if let Some(&end) = branches.last().filter(|_| journal.is_recorded()) {
            journal.log(&data.replog, &Record::Inherit { inheritance: Inheritance { end, slots: slots.clone() } });
        }
    }
    // Open slots are sent too: the target may have positions from a time when it owned them.
    for (position, slots) in journal.logged.positions_of(slots) {
        out.extend(request(&Record::Reach { slots, position }));
    }
    // A recorder that misses this migration must still find its history, also if this shard is gone by then.
    let mut past = journal.logged.inherited.clone();
    if journal.is_recorded() {
        past.extend(branches.into_iter().map(|end| Inheritance { end, slots: slots.clone() }));
    }
    for mut inheritance in past {
        inheritance.slots = inheritance.slots.intersection(slots);
        if !inheritance.slots.is_empty() {
            out.extend(request(&Record::Inherit { inheritance }));
        }
    }
    out.extend(request(&Record::Take { transfer, slots: slots.clone() }));
    drop(journal);
    member.leave();
    data.replicas.flush(&data.replog);
}
