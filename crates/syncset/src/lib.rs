//! The sync set: the servers that must have a write before its client gets the reply (`sync-replication yes`).
//!
//! Replication itself stays as it is. This crate decides whose acknowledgements a reply waits for, which server may
//! lead, and until when a leader may answer. So an acknowledged write survives each fault that leaves one member of
//! the sync set with its data, and it doesn't matter who promotes the next primary: an operator, a Sentinel of ours or
//! of Redis, or a cluster.
//!
//! ```text
//!   promoted, demoted ────────┐                        ┌──► Rule: the members whose acknowledgements count
//!   acknowledgements, offsets ┤  Input  ┌─────────┐    ├──► Lease: until when replies may be sent
//!   requests of other members ┼────────►│ SyncSet ├────┼──► requests to voters, and their answers
//!   replies of voters ────────┘         └─────────┘    └──► Store: the state that must be durable first
//! ```
//!
//! # The membership
//!
//! A shard has one [`Membership`]: its leader, its sync set, and its voters. Each voter stores the newest one that it
//! has accepted. A membership holds once a majority of its own voters has stored it. Each one differs from the one
//! before by at most one voter, so the majorities of both have a voter in common. Voters are the members with data, and
//! *witnesses*, which have none. These bring the number to five or three, so that no zone has half of them.
//!
//! Memberships are ordered by their term, then by their version. A term has at most one leader, because a majority of
//! the voters has elected it, and a voter votes once a term.
//!
//! # The rules
//!
//! 1. *A write is committed* when all members of the sync set have it. The leader sends no reply before everything that
//!    the reply may show is committed.
//! 2. *A member leaves the sync set* only when a membership without it holds. Until then its acknowledgement counts.
//! 3. *A server joins the sync set* in two steps. First its acknowledgements count. When it has all that is committed, a
//!    membership with it is proposed. All that the leader had at its election counts as committed here.
//! 4. *A server leads* only if a majority of the voters elects it with a membership that has it in its sync set, and if
//!    it has lost no data since. A voter refuses if it knows a newer membership. So this one is at least as new as the
//!    newest that holds, and the server has every committed write.
//! 5. *A voter that has voted in a term* accepts nothing of an earlier one. So a deposed leader can't change the
//!    membership.
//! 6. *A leader answers* only while a majority of the voters has promised, for a short time, to elect no other. A
//!    server that has been elected waits until the promises to its predecessor have expired. Each promise is counted
//!    from the moment when the leader asked for it, by the leader's own clock. Distant voters give longer promises.
//! 7. *Data that a server has lost* don't count. After a restart it is not complete, unless a record says that its files
//!    had every write that it acknowledged. It is complete again when it has all that its leader had when it was asked after the loss.
//!    An older report is not enough: the leader may have committed more since, with acknowledgements from before the
//!    loss.
//! 8. *The data of a member* are replaced only by those of a leader that may answer, and only after a membership
//!    without this member holds. Otherwise a wrong order could destroy the last copy: members that follow a server with
//!    older data would load these.
//! 9. *Another server leads* only if a comparison shows that it lacks nothing that still exists. Either a complete member
//!    has a prefix of its data. Or all members have lost data, and no server of the shard has more, also outside of the
//!    sync set. If the server knows that it has lost committed writes, it waits for each voter that may have data.
//! 10. *A server leaves its shard* when it is told to, or when it is empty and no member has data either. Then it refuses
//!     to be a member, and the leader removes it, as it removes a voter that is retired. That needs no lease, so a shard
//!     can shrink to one server.
//! 11. *With [`Policy::requires_second_copy`], no write is committed by the leader alone.* Members are removed only if a
//!     replica that keeps up remains. While there is none, writes wait, and a member gets its snapshot without leaving the
//!     sync set. Rule 7 covers its data meanwhile. An operator can lift this rule until a replica is a member again.
//! 12. *With [`Policy::accepts_loss`], waits for missing members end.* The leader lifts rule 11 itself. A candidate counts
//!     silent members as empty in rule 9. It still needs a majority, so there are never two leaders.
//! 13. *No single disk is believed.* A record may be as old as the files beside it. So until a leader has confirmed its data, a
//!     candidate hears the other servers first, and yields to a member with a longer or later log. So does one that rests on
//!     another member's prefix. The wait for silent servers ends, because one of them may have failed for good.
//!     A member that may not take over stops no candidate whose log covers those of two other complete members, or is one of them.
//!     A disk from before the other voters joined is a majority by itself. It leads until any server shows it a membership of a
//!     greater version, and then counts as a member that has lost data. A replica keeps its writes from it meanwhile.
//!     A primary without a shard founds none while a server of another shard asks to follow it.
//! 14. *A member answers reads* only with a lease from its leader, and with confirmed data. The lease counts from the request, by the
//!     member's clock, and ends no later than the leader's own. Until then its acknowledgements count, and the leader frees no voter
//!     of its promise.
//! 15. *A member that stays much slower than the others* leaves the sync set until it keeps up or is needed. Such a leader hands over.
//!
//! Only replicas of the leader can be members. So a replica passes the leader's proposals on to its own replicas, and these
//! follow the leader from then on.
//!
//! # The duties of the driver
//!
//! - A replica names its shard ([`View::shard`]) when it connects. The primary refuses it if that is
//!   another shard than its own. Otherwise two servers that have lost their data could found another shard.
//! - The primary sends a snapshot to a replica with a shard only while its lease is valid and its open [`Rule`] lacks
//!   this replica (rule 8) or a second copy (rule 11).
//!   A replica without a shard can get one at any time.
//! - A replica with a shard loads no snapshot of a primary without a sync set.
//! - The record that the files are intact is written when that becomes true, and removed before it ends.
//! - A history names one sequence of writes. So a server takes a new replication id when it becomes a primary, and when
//!   it starts as one.
//! - No report is handed in while an output still waits for the disk. After a report, the machine relies on all rules
//!   that it has put out before.
//! - A server with an empty directory must start as a replica. Two of them, one as the primary, would found a new shard.
//!
//! # The files
//!
//! | file | content |
//! | --- | --- |
//! | `voter.rs` | the acceptor, which a witness uses alone |
//! | `held.rs` | the answers that wait for the disk |
//! | `machine.rs`, `core.rs` | the machine, and the parts that its roles share |
//! | `follower.rs`, `candidate.rs`, `leader.rs` | the roles |
//! | `answers.rs`, `survey.rs` | what a candidate, and a replica without a link, learn from other servers |
//! | `codec.rs` | messages and the saved state as text |
//! | `timers.rs` | all durations |
//! | `planted.rs` | a bug for each rule, with the schedule that shows it |

#![forbid(unsafe_code)]

mod answers;
mod candidate;
mod codec;
mod core;
mod follower;
mod held;
mod interface;
mod leader;
mod machine;
mod membership;
mod message;
mod planted;
mod survey;
mod timers;
mod voter;

pub use codec::Unreadable;
pub use held::HeldAnswers;
pub use interface::{
    Closed, Config, Event, Input, Output, Policy, ReadLease, Replica, Report, RequestId, Rule, Saved, Source, Timer,
    View, Vote, VoterView, Zones,
};
pub use machine::SyncSet;
pub use membership::{MEMBERS_MAX, Membership, MembershipNumber};
pub use message::{Data, Position, Provenance, Reply, Request, Verdict};
pub use planted::Planted;
pub use quorate_stdx::Addr;
pub use timers::{ABSENCE, BEAT, DRIFT, IDLE_BEAT, PROMISE, PROMISE_MAX, SILENCE};
pub use voter::{SHARDS_MAX, Voter};
