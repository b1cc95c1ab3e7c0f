//! All durations of the sync set. Those of a leader are for a near server; `leader/round_trip.rs` adds its distance.

use std::time::Duration;

// ---- the lease ------------------------------------------------------------------------------------------

/// How often a leader renews its promises, and how often the server reports the state of its data.
pub const BEAT: Duration = Duration::from_millis(20);
/// The same while no reply needs the lease, which then lapses between two renewals.
pub const IDLE_BEAT: Duration = Duration::from_millis(400);
/// For this time after a request, the voter elects no other leader. Messages and files that name no length mean this one, so it
/// can't change.
pub const PROMISE: Duration = Duration::from_millis(100);
/// The longest promise of a distant voter.
pub const PROMISE_MAX: Duration = Duration::from_secs(5);
/// Up to this distance, [`PROMISE`] leaves room for two renewals.
pub(crate) const NEAR_DISTANCE: Duration = Duration::from_millis(25);
/// The distance is the shortest round trip of two such periods.
pub(crate) const DISTANCE_PERIOD: Duration = Duration::from_millis(250);
/// Clocks may differ in speed by this part. A leader counts each promise as shorter by it.
pub const DRIFT: f64 = 0.02;

// ---- members and voters ---------------------------------------------------------------------------------

/// Writes wait for a silent member for this time. Then the leader proposes a membership without it. A thread that was
/// delayed for a moment must not cost a member. A distant member has two round trips more.
pub const SILENCE: Duration = Duration::from_millis(250);
/// The same for a member that doesn't renew its promise either. The leader needs up to two beats more to notice it.
pub const ABSENCE: Duration = BEAT.saturating_mul(3);
/// After a delay that all members have shared, the slower ones get as much time again, up to this limit.
pub(crate) const SHARED_DELAY_MAX: Duration = Duration::from_secs(2);
/// A member that lacks a write for this time no longer counts as a copy. The client of that write has got an error by then.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// With `sync-accept-loss`, a leader or a candidate waits this long for missing members.
pub(crate) const LOSS_ACCEPTED_AFTER: Duration = Duration::from_secs(5);
/// The pause of a busy machine is remembered for one or two such periods.
pub(crate) const PAUSE_PERIOD: Duration = Duration::from_secs(5);
/// Longer pauses don't make the leader more patient.
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(150);
/// After its second removal, a silent member stays out for this time, after the third for twice as long, and so on.
pub(crate) const EXCLUSION: Duration = Duration::from_secs(1);
pub(crate) const EXCLUSION_MAX: Duration = Duration::from_secs(10);
/// Removals count for this time.
pub(crate) const FORGIVEN_AFTER: Duration = Duration::from_secs(60);
/// A server counts as reachable for this time after an answer, and so long that answer counts.
pub(crate) const ANSWER_VALIDITY: Duration = Duration::from_secs(1);
/// A voter without data that is silent for this time is replaced, if there is a replacement.
pub(crate) const REPLACED_AFTER: Duration = Duration::from_secs(10);
/// The same if the loss of one more voter would stop the shard.
pub(crate) const REPLACED_URGENTLY_AFTER: Duration = ANSWER_VALIDITY;

// ---- slow hosts -----------------------------------------------------------------------------------------

/// The delays of the hosts are compared after each such period.
pub(crate) const PACE_PERIOD: Duration = Duration::from_secs(1);
/// Shorter delays count as this one. Among them, the scheduler makes the differences.
pub(crate) const NOTABLE_DELAY: Duration = Duration::from_millis(2);
/// A slow replica joins again when it has kept up for this time.
pub(crate) const RECOVERED_AFTER: Duration = Duration::from_secs(5);
/// A slow leader whose handover has failed tries again after this time.
pub(crate) const HANDOVER_REST: Duration = Duration::from_secs(60);

// ---- candidates -----------------------------------------------------------------------------------------

/// A candidate begins again after this time and up to as much more.
pub(crate) const CANDIDATE_ROUND: Duration = Duration::from_millis(100);
/// An election ends after this time, if no voter has refused before. A voter may have a slow disk.
pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// A leader that has met a higher term lets others elect a new leader for this time, before it stands again.
pub(crate) const OUTVOTED_REST: Duration = CANDIDATE_ROUND.saturating_mul(2);
/// While another server leads, a candidate asks for it at this interval.
pub(crate) const DEPOSED_REST: Duration = Duration::from_secs(1);
/// A candidate that has lacked writes for this time follows a leader that answers. Until then, Sentinels can see that the
/// promotion has failed.
pub(crate) const HOPELESS_AFTER: Duration = Duration::from_secs(10);
/// If no majority elects a forced server for this time, it leads alone.
pub(crate) const FORCED_WAIT: Duration = Duration::from_secs(1);
/// Servers outside of the sync set have this time to show that they have more data.
pub(crate) const HEARING: Duration = CANDIDATE_ROUND.saturating_mul(2);
/// The same if the candidate knows that it has lost committed writes. A refused replica asks again within a second.
pub(crate) const LONG_HEARING: Duration = Duration::from_millis(1500);
/// A candidate with unconfirmed data waits this long for silent servers, from the moment when a majority answers.
pub(crate) const CROSS_CHECK: Duration = Duration::from_secs(1);
/// The same for a silent member, if no other member's disk agrees with its own.
pub(crate) const LONE_CROSS_CHECK: Duration = Duration::from_secs(5);
/// A candidate that has yielded for this time asks the better member to lead. Sentinels have greeted that one by then.
pub(crate) const SUCCESSOR_CALLED_AFTER: Duration = Duration::from_secs(3);
/// An answer with more data counts for this time, which is longer than a round.
pub(crate) const OUTDONE_FOR: Duration = Duration::from_millis(250);

// ---- followers ------------------------------------------------------------------------------------------

/// The time between two rounds of questions of a replica that may wait in vain.
pub(crate) const SURVEY_PERIOD: Duration = Duration::from_millis(250);
/// Two servers follow each other for this long before the last leader ends that. A handover passes this state, too.
pub(crate) const LONGEST_CIRCLE: Duration = Duration::from_secs(1);
/// A replica follows another voter for this long before it returns to the leader. In a failover, that voter is elected much
/// sooner.
pub(crate) const LONGEST_DETOUR: Duration = Duration::from_secs(3);
