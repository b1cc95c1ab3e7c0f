//! Carries the journal's state along with slots: the proof for recorders that both nodes have the same keys, and a standby's positions.

use quorate_journal::Record;
use quorate_keyspace::Member;
use quorate_stdx::ReplId;

use super::Job;
use crate::control::server::Server;
use crate::data::journal::request;

/// Logs the `Give`, and appends the requests for the target. Writes to the slots wait, and the target has been sent all earlier ones.
pub(super) fn give(server: &Server, member: &mut Member, job: &Job, out: &mut Vec<u8>) {
    let transfer = ReplId::parse(&job.id.digits()).expect("both IDs have 40 hexadecimal digits");
    member.enter();
    let (published, mut journal) = (server.published(), server.journal.lock());
    if published.leads() && !published.handover {
        journal.log(&server.replog, &Record::Give { transfer, slots: job.slots.clone() });
    }
    // Open slots are sent too: the target may have positions from a time when it owned them.
    for (position, slots) in journal.logged.positions_of(&job.slots) {
        out.extend(request(&Record::Reach { slots, position }));
    }
    out.extend(request(&Record::Take { transfer, slots: job.slots.clone() }));
    drop(journal);
    member.leave();
    server.replicas.flush(&server.replog);
}
