//! Sentinels whose disks are slow, fail or get lost, over servers that mostly look like Redis.
//!
//! `elections.rs` checks each vote, and `successors.rs` each failover. In the end, all must agree on one primary.

mod deployment;
mod scenarios;
mod successors;

use std::time::Duration;

use quorate_replication::{Authority, Config, Order};
use quorate_sentinel::Planted;
use quorate_sim::{
    Delay, MS, Mix, Outcome, SECOND, assert_all_pass, assert_caught_among, assert_reached, assert_replays,
};
use quorate_stdx::{Offset, ReplId, Rng, seeds};

use crate::Bug;
use crate::directory::Image;
use crate::env::primary_at;
use crate::server::Server;
use crate::world::{Stop, World};
use deployment::Deployment;

#[derive(Clone, Copy)]
enum Scenario {
    RandomFaults,
    ServerFaults,
    EarlyFault,
    SlowDisks,
    LostDisk,
    LostData,
    LostDataBesideForeign,
    LostDataBesideExcluded,
    OldDataBesideStray,
    TwoUnseenRestarts,
    Cycle,
    LostDataBesideStray,
    StrayBesideAbandoned,
    Maintenance,
    CrashingVoters,
    CrashBesideForeign,
    EqualHalves,
}

impl Scenario {
    fn play(self, seed: u64, planted: Option<Planted>, is_traced: bool) -> Outcome {
        let mut deployment =
            Deployment::new(World::new(Rng::new(seed), 400 * MS, planted.map(Bug::Sentinel), is_traced));
        let result = match self {
            Scenario::RandomFaults => deployment.play_faults(),
            Scenario::ServerFaults => deployment.play_server_faults(),
            Scenario::EarlyFault => deployment.fail_early(),
            Scenario::SlowDisks => deployment.fail_with_slow_disks(),
            Scenario::LostDisk => deployment.lose_disk(seed),
            Scenario::LostData => deployment.lose_data(),
            Scenario::LostDataBesideForeign => deployment.lose_data_beside_foreign(),
            Scenario::LostDataBesideExcluded => deployment.lose_data_beside_excluded(),
            Scenario::OldDataBesideStray => deployment.lose_writes_beside_stray(),
            Scenario::TwoUnseenRestarts => deployment.restart_twice_unseen(),
            Scenario::Maintenance => deployment.restart_beside_stale_replicas(),
            Scenario::CrashBesideForeign => deployment.fail_beside_foreign(),
            Scenario::EqualHalves => deployment.fail_between_halves(),
            Scenario::CrashingVoters => deployment.play_crashing_voters(),
            Scenario::Cycle => deployment.follow_in_cycle(),
            Scenario::LostDataBesideStray => deployment.lose_data_beside_stray(),
            Scenario::StrayBesideAbandoned => deployment.fail_beside_abandoned_data(),
        };
        deployment.world.end(result)
    }
}

#[derive(Clone, Copy)]
enum Fault {
    StopPrimary(Stop),
    StopServer,
    StartServers,
    /// By a supervisor, which is quick.
    RestartPrimary,
    ForeignData,
    StopSentinel,
    StartSentinels,
    CrashVoters,
    LoseDisk,
    Block,
    Partition,
    Heal,
    Freeze,
    ResetLinksAndClock,
}

/// Each with the maximum of its weight.
const FAULTS: [(u64, Fault); 15] = [
    (40, Fault::StopPrimary(Stop::Kill)),
    (10, Fault::StopPrimary(Stop::Power)),
    (10, Fault::StopServer),
    (30, Fault::StartServers),
    (15, Fault::RestartPrimary),
    (15, Fault::ForeignData),
    (20, Fault::StopSentinel),
    (25, Fault::StartSentinels),
    (20, Fault::CrashVoters),
    (4, Fault::LoseDisk),
    (12, Fault::Block),
    (8, Fault::Partition),
    (15, Fault::Heal),
    (10, Fault::Freeze),
    (6, Fault::ResetLinksAndClock),
];

/// The faults that change which server has which data, or what the Sentinels see of that.
const SERVER_FAULTS: [(u64, Fault); 9] = [
    (30, Fault::StopPrimary(Stop::Kill)),
    (10, Fault::StopServer),
    (30, Fault::StartServers),
    (30, Fault::RestartPrimary),
    (15, Fault::ForeignData),
    (8, Fault::Block),
    (4, Fault::Partition),
    (10, Fault::Heal),
    (5, Fault::Freeze),
];

impl Deployment {
    /// Plays many faults of servers in a short time, so that they fall into each other's failovers.
    fn play_server_faults(&mut self) -> Result<(), String> {
        self.servers = 2 + self.draw(3);
        self.sentinels = 3;
        self.found(0)?;
        self.draw_settings();
        self.watch.quorum = 2;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        let mix = Mix::draw(&mut self.env.dice, &SERVER_FAULTS.map(|(most, _)| most), 10);
        for _ in 0..30 {
            let pause = self.pick(&[5 * MS, 50 * MS, SECOND, 2 * SECOND]);
            self.pass_some(pause)?;
            let (_, fault) = SERVER_FAULTS[mix.pick(&mut self.env.dice)];
            self.disturb(fault)?;
        }
        self.pass(2 * SECOND)
    }

    fn play_faults(&mut self) -> Result<(), String> {
        self.servers = 2 + self.draw(3);
        self.found(10)?;
        self.draw_settings();
        let quorum = self.watch.quorum as usize;
        let majority = self.sentinels / 2 + 1;
        // With a lower quorum, Sentinels that have not met could elect two leaders.
        if quorum >= majority && self.one_in(5) {
            // The first fault may come before they have met. A later newcomer is only safe if another Sentinel knows all of them.
            for host in self.sentinel_hosts() {
                self.start_newcomer(host);
            }
            self.pass_some(3 * SECOND)?;
        } else {
            // If the quorum exceeds the majority, one lost disk could prevent all elections. With a quorum of 1, a newcomer
            // that meets no other Sentinel elects itself.
            self.may_lose_disk = (2..=majority).contains(&quorum);
            self.start_sentinels();
            self.pass(4 * SECOND)?;
        }
        let mix = Mix::draw(&mut self.env.dice, &FAULTS.map(|(most, _)| most), 10);
        for _ in 0..8 + self.draw(25) {
            let pause = self.pick(&[5 * MS, 50 * MS, SECOND, 4 * SECOND]);
            self.pass_some(pause)?;
            let (_, fault) = FAULTS[mix.pick(&mut self.env.dice)];
            self.disturb(fault)?;
        }
        self.recover()
    }

    fn draw_settings(&mut self) {
        let (least, jitter) = self.pick(&[(100, 300), (500, 3 * MS), (MS, 40 * MS)]);
        self.env.net.delay = Delay { least, jitter };
        self.env.sentinel_disk = Some(Delay { least: 1, jitter: self.pick(&[MS, 10 * MS, 150 * MS]) });
        self.env.odds.failed_save = self.pick(&[0, 0, 0, 5]);
        if self.one_in(5) {
            self.watch.quorum = 1 + self.world.draw(self.sentinels) as u32;
        }
        self.watch.down_after = Duration::from_secs(self.pick(&[1, 2, 5]));
        self.watch.failover_timeout = Duration::from_secs(self.pick(&[5, 10, 60]));
        self.watch.parallel_syncs = self.pick(&[1, 2]);
        self.watch.crash_evidence = !self.one_in(4);
        for host in 0..self.servers {
            // One replica can always be promoted.
            let priority = self.pick(&[100, 100, 100, 50, if host == 1 { 100 } else { 0 }]);
            let refuse_empty_primary = !self.files(host).settings.mimics_redis;
            self.directory(host).settings.replication =
                Some(Config { priority, refuse_empty_primary, ..Config::default() });
            self.at_server(host, |server, env| server.reconfigure(env));
        }
    }

    fn disturb(&mut self, fault: Fault) -> Result<(), String> {
        let hosts = self.sentinel_hosts().end;
        let server = self.world.draw(self.servers);
        let sentinel = self.any_sentinel();
        let host = self.draw(hosts);
        let other = self.draw(hosts);
        let is_rare = self.one_in(3);
        match fault {
            Fault::StopPrimary(how) => _ = self.stop_primary(how),
            Fault::StopServer => self.stop(server, if is_rare { Stop::Power } else { Stop::Kill }),
            Fault::StartServers => {
                for host in 0..self.servers {
                    self.start_server(host, !is_rare);
                }
            }
            Fault::RestartPrimary => {
                if let Some(primary) = self.stop_primary(Stop::Kill) {
                    self.pass_some(400 * MS)?;
                    let has_data = self.one_in(2);
                    self.start_server(primary, has_data);
                }
            }
            Fault::ForeignData => self.bring_foreign_data(server)?,
            Fault::StopSentinel => self.stop(sentinel, Stop::Kill),
            Fault::StartSentinels => {
                for host in self.sentinel_hosts() {
                    self.start(host);
                }
            }
            Fault::CrashVoters => self.crash_voters()?,
            // A lost disk costs a voter, because the other Sentinels still count the old id. So at most one disk is lost.
            Fault::LoseDisk if std::mem::take(&mut self.may_lose_disk) => self.start_newcomer(sentinel),
            Fault::LoseDisk => {}
            Fault::Block if is_rare => self.block(host, other),
            Fault::Block => self.cut(host, other),
            Fault::Partition => {
                let group = Vec::from_iter((0..hosts).filter(|_| self.one_in(2)));
                self.isolate(&group);
            }
            Fault::Heal => self.heal(),
            Fault::Freeze => {
                let time = self.draw_time(8 * SECOND);
                self.freeze(host, time);
            }
            Fault::ResetLinksAndClock => {
                self.reset_links(host, other);
                self.env.hardware[sentinel].skew = self.draw(20_000) as i64 - 10_000;
            }
        }
        Ok(())
    }

    fn stop_primary(&mut self, how: Stop) -> Option<usize> {
        let (host, _) = self.primaries().next()?;
        self.stop(host, how);
        Some(host)
    }

    fn start_server(&mut self, host: usize, has_data: bool) {
        if !has_data && !self.is_up(host) {
            self.wipe(host);
        }
        self.start(host);
    }

    fn play_crashing_voters(&mut self) -> Result<(), String> {
        self.found(0)?;
        self.start_sentinels();
        self.pass(2 * SECOND)?;
        self.env.sentinel_disk = Some(Delay { least: 1, jitter: 150 * MS });
        // The first leader must not finish before the next election.
        self.env.net.delay = Delay { least: MS, jitter: 20 * MS };
        self.crash_voters()?;
        self.pass(3 * SECOND)
    }

    /// Sentinels crash while they save their votes.
    fn crash_voters(&mut self) -> Result<(), String> {
        self.stop_primary(Stop::Kill);
        for _ in 0..12 {
            self.pass_some(25 * MS)?;
            for host in self.sentinel_hosts() {
                if self.sentinel(host).is_some_and(|watcher| watcher.machine.is_saving()) && self.one_in(2) {
                    self.stop(host, Stop::Kill);
                    self.start(host);
                }
            }
        }
        Ok(())
    }

    /// An operator puts a server with much other data in the place of a replica. It can't sync until the network heals.
    fn bring_foreign_data(&mut self, host: usize) -> Result<(), String> {
        let Some(primary) = self.server(host).and_then(Server::primary) else { return Ok(()) };
        self.narrate(|| format!("host {host} gets foreign data"));
        self.stop(host, Stop::Kill);
        self.cut(host, primary);
        let mut image =
            Image { position: Some((ReplId::random(&mut self.env.dice), Offset(1_000_000))), ..Image::default() };
        image.keys.set(0, true);
        self.directory(host).save(Some(image));
        self.directory(host).settings.replica_of = None;
        self.boot(host)?;
        self.at_server(host, |server, env| {
            server.command(env, Order::Follow { to: primary_at(primary), by: Authority::Operator });
            server.rewrite_config();
        });
        Ok(())
    }
}

#[test]
fn nothing_breaks_under_faults_and_all_agree_when_they_end() {
    assert_all_pass(seeds(10), |seed, is_traced| Scenario::RandomFaults.play(seed, None, is_traced));
}

#[test]
fn the_best_copy_wins_while_servers_restart_and_lose_their_data() {
    assert_all_pass(seeds(10), |seed, is_traced| Scenario::ServerFaults.play(seed, None, is_traced));
}

#[test]
fn a_replica_of_an_unseen_process_and_a_primary_that_has_written_again_are_compared_too() {
    for seed in [92_001_064, 92_001_634] {
        assert_all_pass(seed..seed + 1, |seed, is_traced| Scenario::ServerFaults.play(seed, None, is_traced));
    }
}

#[test]
fn a_failover_right_after_the_start_takes_no_longer_than_a_later_one() {
    assert_all_pass(seeds(25), |seed, is_traced| Scenario::EarlyFault.play(seed, None, is_traced));
}

#[test]
fn slow_disks_split_an_election_only_once() {
    assert_all_pass(seeds(10), |seed, is_traced| Scenario::SlowDisks.play(seed, None, is_traced));
}

#[test]
fn half_of_the_sentinels_promotes_no_replica() {
    assert_all_pass(seeds(8), |seed, is_traced| Scenario::EqualHalves.play(seed, None, is_traced));
}

#[test]
fn a_sentinel_can_lose_its_disk_at_any_step_of_an_election() {
    assert_all_pass(seeds(10), |seed, is_traced| Scenario::LostDisk.play(seed, None, is_traced));
}

#[test]
fn a_primary_that_returns_empty_from_an_outage_of_all_never_takes_a_write() {
    assert_all_pass(seeds(4), |seed, is_traced| Scenario::LostData.play(seed, None, is_traced));
}

/// The promoted replica dies, and a second failover chooses the old primary while the first leader is still at work.
#[test]
fn a_leader_tells_no_primary_to_follow_a_dead_successor() {
    assert_eq!(Scenario::RandomFaults.play(548, None, false).0, Ok(()));
}

/// The primary states no lineage, and restarts with all its data. The former primary returns at the same time.
#[test]
fn a_restarted_primary_does_not_give_way_to_a_copy_from_before_its_promotion() {
    assert_eq!(Scenario::RandomFaults.play(1278, None, false).0, Ok(()));
}

/// The primary states no lineage, and restarts empty. The Sentinels find it down before the best replica has reported.
#[test]
fn a_late_report_does_not_cost_a_replica_its_priority() {
    assert_eq!(Scenario::RandomFaults.play(3617, None, false).0, Ok(()));
}

/// The primary states no lineage, and restarts with all its data. A delayed order has promoted a replica with less.
#[test]
fn a_restarted_primary_does_not_give_way_to_a_stray_one() {
    assert_eq!(Scenario::RandomFaults.play(8383, None, false).0, Ok(()));
}

#[test]
fn an_empty_primary_gives_way_to_its_own_data_and_not_to_foreign_ones() {
    assert_all_pass(0..8, |seed, is_traced| Scenario::LostDataBesideForeign.play(seed, None, is_traced));
}

#[test]
fn foreign_data_do_not_replace_a_copy_with_priority_0() {
    assert_all_pass(0..16, |seed, is_traced| Scenario::LostDataBesideExcluded.play(seed, None, is_traced));
}

#[test]
fn foreign_data_do_not_count_as_synced_after_empty_restarts() {
    for seed in [8981, 11417] {
        assert_eq!(Scenario::RandomFaults.play(seed, None, false).0, Ok(()), "seed {seed}");
    }
}

#[test]
fn a_restarted_primary_gives_way_to_a_stray_one_that_has_its_lost_writes() {
    assert_all_pass(0..8, |seed, is_traced| Scenario::OldDataBesideStray.play(seed, None, is_traced));
}

#[test]
fn a_primary_that_restarts_twice_unseen_does_not_give_way_to_an_older_copy() {
    assert_all_pass(0..8, |seed, is_traced| Scenario::TwoUnseenRestarts.play(seed, None, is_traced));
    assert_eq!(Scenario::RandomFaults.play(3752, None, false).0, Ok(()));
}

#[test]
fn servers_that_follow_each_other_get_a_primary() {
    assert_all_pass(0..6, |seed, is_traced| Scenario::Cycle.play(seed, None, is_traced));
}

#[test]
fn an_abandoned_dataset_does_not_replace_the_present_one() {
    assert_all_pass(0..6, |seed, is_traced| Scenario::StrayBesideAbandoned.play(seed, None, is_traced));
}

#[test]
fn an_empty_primary_gives_way_to_a_replica_that_was_promoted_by_hand() {
    assert_all_pass(0..6, |seed, is_traced| Scenario::LostDataBesideStray.play(seed, None, is_traced));
}

/// A newcomer's late epoch ends the first election. The two Sentinels that are left then stand at about the same time.
#[test]
fn two_sentinels_do_not_split_their_votes_twice() {
    assert_eq!(Scenario::EarlyFault.play(736, None, false).0, Ok(()));
}

#[test]
fn a_primary_that_returns_in_time_does_not_give_way_to_stale_replicas() {
    assert_all_pass(seeds(12), |seed, is_traced| Scenario::Maintenance.play(seed, None, is_traced));
}

#[test]
fn foreign_data_with_a_great_offset_do_not_beat_a_linked_replica() {
    assert_all_pass(0..8, |seed, is_traced| Scenario::CrashBesideForeign.play(seed, None, is_traced));
}

/// In each of these seeds, a leader once promoted a server although a reachable one had more of the primary's writes.
#[test]
fn no_better_copy_loses_a_failover() {
    for seed in
        [658, 693, 786, 799, 833, 846, 917, 959, 1019, 1184, 1275, 1276, 1756, 2420, 3110, 3504, 3662, 7_000_177]
    {
        assert_eq!(Scenario::RandomFaults.play(seed, None, false).0, Ok(()), "seed {seed}");
    }
}

#[test]
fn an_unfinished_failover_costs_no_write_of_the_primary() {
    for (scenario, seed, story) in [
        (Scenario::LostDisk, 7_001_458, "a replica follows a server that was promoted in vain"),
        (Scenario::LostDisk, 7_004_253, "the same with stated lineages"),
        (Scenario::LostDisk, 7_001_477, "two promoted replicas follow each other"),
        (Scenario::LostDisk, 8_003_943, "an outdated leader demotes the primary"),
        (Scenario::RandomFaults, 7_001_245, "an emptied primary fails while a silent replica delays its comparison"),
        (Scenario::RandomFaults, 7_001_404, "an overwritten replica seems ahead of a blank primary"),
        (Scenario::RandomFaults, 7_002_466, "a server that was promoted in vain is ahead of a blank primary"),
        (Scenario::RandomFaults, 7_003_639, "an emptied primary stays, and fails before its next INFO"),
        (Scenario::RandomFaults, 7_003_821, "only copies of two earlier datasets are left"),
        (
            Scenario::RandomFaults,
            10_001_070,
            "a replica is promoted and restarts unseen, and the former primary returns",
        ),
        (Scenario::RandomFaults, 10_001_971, "a server that was promoted in vain is ahead only by hellos"),
        (Scenario::RandomFaults, 10_003_286, "the only copy restarts twice unseen"),
        (Scenario::RandomFaults, 12_002_498, "the chosen replica has restarted with foreign data and a great offset"),
        (Scenario::RandomFaults, 9_000_252, "a replica returns from a server that was promoted in vain"),
        (Scenario::RandomFaults, 9_001_747, "the best copy is beyond the primary's last INFO, and has restarted"),
        (Scenario::RandomFaults, 8_002_902, "the primary follows a replica with another dataset"),
        (Scenario::RandomFaults, 8_002_976, "a replica has a dead link to an earlier process at the primary's address"),
    ] {
        assert_eq!(scenario.play(seed, None, false).0, Ok(()), "{story}");
    }
}

#[test]
fn former_primaries_and_foreign_data_do_no_more_harm_than_in_redis() {
    for (scenario, seed, story) in [
        (Scenario::RandomFaults, 12_002_120, "only two former primaries are left"),
        (Scenario::RandomFaults, 12_004_961, "former primaries stand beside foreign data"),
        (Scenario::RandomFaults, 12_002_351, "foreign data have led for a while"),
        (Scenario::RandomFaults, 11_000_774, "an older copy has the greater offset"),
        (Scenario::RandomFaults, 11_001_289, "a copy has left the primary before its first key"),
        (Scenario::RandomFaults, 22_002_555, "the better of two former primaries is not demoted yet"),
        (Scenario::ServerFaults, 19_583, "a deposed primary has gone on under its old id"),
        (Scenario::ServerFaults, 26_003_537, "an emptied primary gets keys beside an abandoned dataset"),
        (Scenario::ServerFaults, 36_830, "the best copy returns after the comparison"),
    ] {
        assert_eq!(scenario.play(seed, None, false).0, Ok(()), "{story}");
    }
}

#[test]
fn a_sentinel_that_has_missed_a_change_chooses_no_worse_than_redis() {
    for (scenario, seed, story) in [
        (Scenario::RandomFaults, 10_004_432, "the chosen replica changes its id twice"),
        (Scenario::RandomFaults, 12_000_775, "a replica follows the primary through two restarts"),
        (Scenario::RandomFaults, 21_005_690, "a server restarts before its promotion"),
        (Scenario::RandomFaults, 23_006_386, "only a replica shows the data of the promoted server"),
        (Scenario::ServerFaults, 2282, "the promoted replica restarts empty before the failover ends"),
        (Scenario::ServerFaults, 24_003_429, "the leader stands still, and then reads an old report of the promotion"),
        (Scenario::ServerFaults, 25_002_103, "only a replica shows the first keys of an emptied primary"),
        (Scenario::RandomFaults, 26_001_058, "a former primary with unseen ids stands beside foreign data"),
        (Scenario::RandomFaults, 26_004_264, "the primary shows its data only after the choice"),
        (Scenario::RandomFaults, 26_004_704, "the primary returns with other data during the election"),
        (Scenario::RandomFaults, 124, "an emptied server has reached its earlier offset again"),
        (Scenario::LostData, 27_000_229, "the replica with the keys has not refused the empty primary yet"),
        (Scenario::ServerFaults, 1133, "only some replicas follow the primary through two restarts"),
        (Scenario::ServerFaults, 7906, "a replica restarts, syncs and loses its link"),
        (Scenario::ServerFaults, 85_000_190, "only the replicas without keys were linked to the emptied primary"),
    ] {
        assert_eq!(scenario.play(seed, None, false).0, Ok(()), "{story}");
    }
}

#[test]
fn each_planted_bug_is_caught() {
    for (bug, scenario, first, property) in [
        (Planted::VotesBeforePersist, Scenario::CrashingVoters, 1128, "it votes for"),
        (Planted::VotesTwice, Scenario::RandomFaults, 0, "it votes for"),
        (Planted::MajorityOfLive, Scenario::RandomFaults, 60, "second leader"),
        (Planted::IgnoresLineage, Scenario::CrashBesideForeign, 0, "the foreign data lead"),
        (Planted::IgnoresOffsets, Scenario::RandomFaults, 1503, "more writes"),
        (Planted::IgnoresPriorities, Scenario::RandomFaults, 8, "a better priority"),
        (Planted::NeedsNoProof, Scenario::Maintenance, 0, "is not kept"),
        (Planted::VotesUnheard, Scenario::LostDisk, 91, "second leader"),
        (Planted::AwaitsNoVerdict, Scenario::LostData, 0, "without the data"),
    ] {
        assert_caught_among(bug, first..2000, property, |seed, bug| scenario.play(seed, bug, false).0);
    }
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    assert_replays((0..20).chain([500, 1_000_000]), 10, |seed| Scenario::RandomFaults.play(seed, None, true).1);
}

#[test]
fn the_seeds_reach_every_corner_that_has_a_name() {
    let corners = [
        "+sdown",
        "-sdown",
        "+odown",
        "-odown",
        "+new-epoch",
        "+vote-for-leader",
        "+elected-leader",
        "-failover-abort-not-elected",
        "-failover-abort-no-good-slave",
        "-failover-abort-slave-timeout",
        "+promoted-slave",
        "+slave-reconf-sent",
        "+slave-reconf-done",
        "+failover-end ",
        "+switch-master",
        "+config-update-from",
        "+convert-to-slave",
        "+fix-slave-config",
        "+role-change",
        "-role-change",
        "+reboot",
        "+tilt",
        "-tilt",
        "+sentinel ",
        "-config-save-error",
        "is refused by",
        "starts with the votes of epoch 1",
        "gets a new disk",
        "gets foreign data",
    ];
    assert_reached(0..150, &corners, |seed| Scenario::RandomFaults.play(seed, None, true).1);
}
