//! Two linked sites: faults on both sides, promotions, switches and partitions.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use quorate_interop::delay::Network;
use quorate_interop::{
    Hosts, Make, Server, Talk as _, await_data, await_that, free_port, is_measurement, localhost, pause, side_by_side,
};
use serde_json::Value;

use super::bank::Layout::Spread;
use super::bank::{Bank, Transfer, audit, entry, require};
use super::site::{self, await_equal};
use super::tools::Tools;
use super::{drawn, now, size};
use crate::cluster::{load_function, move_slots};

const ONE_WAY: Duration = Duration::from_millis(50);

/// Site 0 begins as the source.
pub(super) struct Pair {
    pub(super) links: [Server; 2],
    pub(super) sites: Vec<Hosts>,
    addresses: [SocketAddr; 2],
    network: Network,
    tools: Tools,
}

impl Pair {
    fn start(sites: Vec<Hosts>, delay: Duration) -> Pair {
        let tools = Tools::new();
        let network = Network::with_delay(delay);
        let addresses = [(); 2].map(|()| localhost(free_port()));
        let links = [(0, ""), (1, " --standby")].map(|(at, role)| {
            let servers = sites[at].node(0).address();
            let own = addresses[at];
            let peer = network.relay(addresses[1 - at]);
            tools.start(&format!("link serve {servers} --dir site-{at} --listen {own} --peer {peer}{role}"))
        });
        let pair = Pair { links, sites, addresses, network, tools };
        assert_eq!(pair.await_source(), 0);
        pair
    }

    /// Two empty sites without replicas, with these numbers of shards.
    pub(super) fn of(shards: [usize; 2], delay: Duration) -> Pair {
        Pair::start(side_by_side(shards, |shards| site::start(shards, 0)), delay)
    }

    fn line(&self, order: &str, at: usize) -> String {
        format!("link {order} {}", self.addresses[at])
    }

    fn status(&self, at: usize) -> Value {
        self.tools.json(&self.line("status", at))
    }

    /// Waits until a field in the status of a link has these words.
    #[track_caller]
    fn await_status(&self, at: usize, field: &str, words: &str) {
        await_that(&format!("{field} has {words:?}"), || self.status(at)[field].to_string().contains(words));
    }

    /// Waits until one site follows the other without a problem, and has all writes up to now. Returns the source.
    #[track_caller]
    pub(super) fn await_source(&self) -> usize {
        let asked = now();
        let mut source = None;
        await_that("one site follows the other", || {
            let both = [0, 1].map(|at| self.status(at));
            source = (0..2).find(|at| both[*at]["role"] == "source" && both[1 - at]["role"] == "standby");
            source.is_some() && both.iter().all(|it| it["problem"].is_null() && it["time_ms"].as_i64() > Some(asked))
        });
        source.unwrap()
    }

    /// Waits until a link knows that its site is fenced. Returns the writes that it has set aside.
    #[track_caller]
    fn await_fence(&self, at: usize) -> String {
        await_that("the old link knows", || self.status(at)["role"] == "fenced");
        let files = self.tools.files(&format!("site-{at}/set-aside"));
        files.iter().map(|file| std::fs::read_to_string(file).unwrap()).collect()
    }

    fn lose_directory(&mut self, at: usize) {
        self.links[at].kill();
        std::fs::remove_dir_all(self.tools.path(&format!("site-{at}"))).unwrap();
    }

    /// The number of shards that the links have copied since their first start.
    fn copies(&self) -> usize {
        self.links.iter().map(|link| link.log().matches("Copying about").count()).sum()
    }

    #[track_caller]
    fn require_equal(&self, source: usize, transfers: &[Transfer]) {
        await_equal(&self.sites[source], &self.sites[1 - source]);
        require(&audit(&site::directory(&self.sites[1 - source]), Spread), transfers, "the standby");
    }
}

fn follow_through_faults(shards: usize) {
    let mut rng = drawn();
    let mut pair = Pair::start(vec![site::filled(3, 1), site::start(shards, 1)], Duration::ZERO);
    let bank = Bank::open(&site::directory(&pair.sites[0]), Spread);
    let mut faults = Vec::from_iter((0..size(6, 36)).map(|fault| (rng.next_u64(), fault % 2, fault % 3)));
    faults.sort_unstable();
    for (_, at, kind) in &faults {
        bank.go_on(10 + rng.below(40));
        match kind {
            0 => site::kill_primary(&mut pair.sites[*at], &mut rng),
            1 => site::move_some_slots(&pair.sites[*at], &mut rng),
            _ => pair.links[*at].spawn(),
        }
    }
    bank.go_on(20);
    let transfers = bank.close();
    pair.await_source();
    pair.require_equal(0, &transfers);
    assert!(pair.tools.must(&pair.line("verify", 1)).contains("No differences"));
    assert_eq!(pair.sites[1].connect(0).ask("AUTH app password; GET app:1"), "OK; nil");
    println!("{shards} shards: {} transfers, {} faults, {} copies", transfers.len(), faults.len(), pair.copies());
}

#[test]
fn a_standby_of_any_shape_gets_each_write_once_through_faults_on_both_sides() {
    for &shards in size(&[2][..], &[5, 2, 1]) {
        follow_through_faults(shards);
    }
}

#[test]
fn a_promotion_leaves_no_half_transfer_and_the_old_site_sets_the_rest_aside() {
    let mut rng = drawn();
    let mut pair = Pair::of([3, 2], ONE_WAY / 10);
    let rounds = size(2, 50);
    let mut set_aside = 0;
    for round in 0..rounds {
        let old = round % 2;
        let new = 1 - round % 2;
        let bank = Bank::open(&site::directory(&pair.sites[old]), Spread);
        bank.go_on(20 + rng.below(100));
        // The old site loses its network, its link, or nothing. In the second round, a link returns that was promoted itself.
        let loss = if round < 2 { round as u64 } else { rng.below(3) };
        match loss {
            0 => pair.network.set_cut(true),
            1 => pair.links[old].kill(),
            _ => {}
        }
        bank.go_on(rng.below(20));
        let said = pair.tools.must(&pair.line("promote --yes", new));
        let kept = audit(&site::directory(&pair.sites[new]), Spread);
        await_that("the old servers are fenced", || pair.sites[old].connect(0).ask("DEL none").starts_with("READONLY"));
        let transfers = bank.close();
        let safe = said.split("acknowledged before ").nth(1).unwrap().split(".\n").next().unwrap();
        let safe = safe.parse::<jiff::Timestamp>().unwrap().as_millisecond();
        require(&kept, transfers.iter().filter(|transfer| transfer.acknowledged < safe), &said);

        pair.network.set_cut(false);
        if loss == 1 {
            pair.links[old].spawn();
        }
        let saved = pair.await_fence(old);
        for transfer in &transfers {
            let is_saved = saved.contains(&entry(transfer.id));
            assert!(is_saved != kept.contains(&transfer.id), "{transfer:?} is set aside: {is_saved}");
            set_aside += usize::from(is_saved);
        }
        pair.tools.must(&pair.line("rejoin", old));
        assert_eq!(pair.await_source(), new);
        pair.require_equal(new, &[]);
    }
    assert!(set_aside > 0);
    println!("{rounds} promotions have set {set_aside} transfers aside, and lost none");
}

/// Switches while clients write to both sites. `disturb` runs meanwhile. Returns the transfers at the old and at the new source.
fn switch(pair: &mut Pair, old: usize, disturb: impl FnOnce(&mut Pair)) -> [Vec<Transfer>; 2] {
    let banks = [old, 1 - old].map(|at| Bank::open(&site::directory(&pair.sites[at]), Spread));
    banks[0].go_on(20);
    let mut order = pair.tools.start(&pair.line("switch", 1 - old));
    disturb(pair);
    let has_succeeded = order.await_end();
    // A kill before the decision leaves the old source as it was.
    if pair.await_source() == old {
        assert!(!has_succeeded, "{}", order.log());
        pair.tools.must(&pair.line("switch", old));
    }
    banks[1].go_on(20);
    let [before, after] = banks.map(Bank::close);
    let opened = after.iter().map(|transfer| transfer.acknowledged).min().unwrap();
    assert!(before.iter().all(|transfer| transfer.sent <= opened), "both sites have accepted writes");
    assert_eq!(pair.await_source(), 1 - old);
    pair.require_equal(1 - old, &[&before[..], &after].concat());
    [before, after]
}

#[test]
fn a_switch_loses_nothing_and_never_opens_both_sites_whichever_link_dies_at_whichever_step() {
    let mut rng = drawn();
    let mut pair = Pair::of([3, 1], ONE_WAY);
    let steps = [(0, "closing"), (0, "closed"), (1, "opening"), (1, "source"), (0, "standby")];
    let rounds = size(2, 20);
    let first = rng.below(20) as usize;
    for round in 0..rounds {
        // The three cycles have the lengths 2, 4 and 5, so 20 rounds have each combination.
        let old = round % 2;
        let victim = (first + round) / 2 % 2;
        let (taker, step) = steps[(first + round) % 5];
        let taken = |pair: &Pair| pair.links[old ^ taker].log().matches(&format!("is now: {step}")).count();
        let before = taken(&pair);
        switch(&mut pair, old, |pair| {
            await_that("the switch takes its step", || taken(pair) > before);
            pair.links[victim].spawn();
        });
    }
    assert_eq!(pair.copies(), 3);
    println!("{rounds} switches with a killed link have lost nothing, and copied nothing");
}

#[test]
fn a_distant_standby_is_close_behind_and_takes_over_quickly() {
    let mut pair = Pair::of([3, 2], ONE_WAY);
    let bank = Bank::open(&site::directory(&pair.sites[0]), Spread);
    let [mut writer, mut reader] = [0, 1].map(|at| pair.sites[at].connect(0));
    let mut lags = Vec::from_iter((0..size(10, 500)).map(|number| {
        writer.order(&format!("SET mark:{number} 1"));
        let acknowledged = Instant::now();
        await_data("the standby has the write", || reader.ask(&format!("GET mark:{number}")) == "1");
        acknowledged.elapsed()
    }));
    drop(bank);
    lags.sort();
    let mut pauses = Vec::from_iter((0..size(1, 10)).map(|round| {
        let times = switch(&mut pair, round % 2, |_| {}).map(|all| all.into_iter().map(|it| it.acknowledged));
        let [before, after] = times;
        after.min().unwrap() - before.max().unwrap()
    }));
    pauses.sort_unstable();
    let median = lags[lags.len() / 2];
    let p99 = lags[lags.len() * 99 / 100];
    println!("lag: median {median:.0?}, p99 {p99:.0?}; the switches paused writes for {pauses:?} ms");
    assert!(!is_measurement() || (p99 <= Duration::from_millis(200) && pauses.iter().all(|pause| *pause < 1000)));
}

#[test]
fn a_partition_shows_as_lag_and_needs_no_new_copy() {
    let pair = Pair::of([3, 2], Duration::ZERO);
    let bank = Bank::open(&site::directory(&pair.sites[0]), Spread);
    let length = Duration::from_secs(size(0, 600));
    bank.go_on(20);
    pair.network.set_cut(true);
    let cut = Instant::now();
    for at in [0, 1] {
        pair.await_status(at, "problem", "other link");
    }
    while cut.elapsed() < length {
        bank.go_on(100);
        pause();
    }
    let status = pair.status(1);
    assert!(status["lag_ms"].as_u64() >= Some(length.as_millis() as u64), "{status}");
    pair.network.set_cut(false);
    let healed = Instant::now();
    let transfers = bank.close();
    pair.await_source();
    println!("cut for {:.0?}, {} transfers, caught up in {:.1?}", healed - cut, transfers.len(), healed.elapsed());
    pair.require_equal(0, &transfers);
    assert_eq!(pair.copies(), 3);
}

#[test]
fn a_fenced_site_counts_as_down_sets_deletions_but_no_expiry_aside_and_loses_its_late_users_when_it_rejoins() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.links[0].kill();
    pair.sites[0].connect(0).order("ACL SETUSER late on");
    assert_eq!(pair.sites[0].node(0).ask("SET expired 1 PX 1; SET deleted 1; DEL deleted"), "OK; OK; 1");
    pair.sites[0].node(0).await_info("expired_keys", "1");
    pair.tools.must(&pair.line("promote --yes", 1));
    pair.links[0].spawn();
    await_that("the servers know the new term", || pair.sites[0].node(0).info("journal0").contains("term=2"));
    let saved = pair.await_fence(0);
    assert_eq!(["expired", "deleted"].map(|key| saved.matches(key).count()), [1, 2], "{saved}");
    let status = pair.tools.json(&format!("status {}", pair.sites[0].node(0).address()));
    assert_eq!(status["read_only"], "fenced", "{status}");

    pair.tools.must(&pair.line("rejoin", 0));
    await_data("the late user is gone", || pair.sites[0].connect(0).ask("ACL USERS") == "[default]");
    pair.sites[0].connect(0).order("ACL SETUSER own on");
    assert!(pair.tools.must(&pair.line("verify", 0)).contains("Only the standby has the user own"));
}

#[test]
fn a_link_without_its_directory_replaces_only_keys_of_its_own_source() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.sites[0].node(0).order("SAVE");
    pair.sites[0].connect(0).order("SET last copy");
    pair.await_source();
    pair.lose_directory(1);
    pair.links[1].spawn();
    pair.await_source();

    for at in 0..2 {
        pair.lose_directory(at);
    }
    // Its snapshot has the record of the site, but not the key.
    pair.sites[0][0].restart_as(Make::Ours, &["--databases", "16"]);
    for link in &mut pair.links {
        link.spawn();
    }
    pair.await_status(1, "problem", "lacks writes");
    pair.tools.must(&pair.line("promote --yes --partial", 1));
    assert_eq!(pair.sites[1].connect(0).ask("GET last; SET next 1"), "copy; OK");
}

#[test]
fn a_cloned_link_waits_and_a_replaced_one_opens_nothing() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.links[0].kill();
    pair.await_status(1, "other", "not connected");
    let [east, west] = [0, 1].map(|at| pair.sites[at].node(0));
    std::fs::create_dir(pair.tools.path("clone")).unwrap();
    std::fs::copy(pair.tools.path("site-0/link-state"), pair.tools.path("clone/link-state")).unwrap();
    let own = format!("127.0.0.1:{}", free_port());
    let peer = pair.addresses[1];
    let clone = pair.tools.start(&format!("link serve {} --dir clone --listen {own} --peer {peer}", east.address()));
    pair.await_status(1, "other", "source");
    pair.links[0].spawn();
    clone.await_log("another process is the link");
    pair.await_source();
    pair.tools.must(&pair.line("switch --to", 1));

    pair.links[0].signal("-STOP");
    await_that("the clone takes over", || pair.tools.json(&format!("link status {own}"))["role"] == "standby");
    pair.links[0].signal("-CONT");
    pair.links[0].await_log("has taken charge");
    assert!(east.ask("INCR invoice").starts_with("READONLY"));
    assert_eq!(west.ask("INCR invoice"), "1");
}

#[test]
fn a_waiting_link_does_not_revive_one_that_has_ended() {
    let pair = Pair::of([1, 1], Duration::ZERO);
    let east = pair.sites[0].node(0);
    let peer = pair.addresses[1];
    let line = format!("link serve {} --dir spare --listen 127.0.0.1:{} --peer {peer}", east.address(), free_port());
    let spare = pair.tools.start(&line);
    spare.await_log("another process is the link");
    pair.tools.must(&pair.line("end", 0));
    spare.await_log("no longer know the link");
    assert!(!east.ask("INFO replication").contains("journal0"));
}

#[test]
fn a_standby_is_promoted_although_its_link_cannot_write_its_directory() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.links[0].kill();
    std::fs::create_dir(pair.tools.path("site-1/link-state.new")).unwrap();
    pair.tools.must(&pair.line("promote --yes", 1));
    pair.links[1].spawn();
    await_that("the next process finds the role", || pair.status(1)["role"] == "source");
    assert_eq!(pair.sites[1].node(0).ask("INCR invoice"), "1");
}

#[test]
fn only_a_partial_promotion_leaves_out_the_writes_that_do_not_fit() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.sites[0].node(0).order("SET early 1");
    pair.await_source();
    pair.sites[1].node(0).order("CONFIG SET maxmemory 1");
    pair.sites[0].node(0).order("SET late 1");
    pair.await_status(1, "problem", "don't fit");
    pair.links[0].kill();
    pair.tools.run(&pair.line("promote --yes", 1)).require(1, "nothing was changed");
    pair.tools.must(&pair.line("promote --yes --partial", 1));
    assert_eq!(pair.sites[1].node(0).ask("GET late; DEL early"), "nil; 1");
}

#[test]
fn a_standby_goes_on_when_it_has_got_the_databases_that_it_lacked() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.sites[1][0].restart_as(Make::Ours, &["--databases", "4"]);
    assert_eq!(pair.sites[0].connect(0).ask("SELECT 9; SET key 1"), "OK; OK");
    pair.await_status(1, "problem", "too few databases");
    pair.sites[1][0].restart_as(Make::Ours, &["--databases", "16"]);
    await_data("the write arrives", || pair.sites[1].node(0).ask("SELECT 9; GET key") == "OK; 1");
}

#[test]
fn a_switch_reverses_the_direction_also_for_commands_on_several_slots() {
    let pair = Pair::of([3, 1], Duration::ZERO);
    let [mut east, mut west] = [0, 1].map(|at| pair.sites[at].connect(0));
    east.order("MSET a 1 b 2 c 3");
    assert!(west.ask("SET a 0").starts_with("READONLY"));
    pair.tools.must(&pair.line("switch", 1));
    assert!(east.ask("SET a 0").starts_with("READONLY"));
    assert_eq!(west.ask("MGET a b c; RENAME a b"), "[1 2 3]; OK");
    await_data("the write flows back", || east.ask("MGET a b c") == "[nil 1 3]");
    assert_eq!(pair.copies(), 3);
}

#[test]
fn a_standby_keeps_its_keys_at_a_break_and_stays_closed_after_a_restart() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.sites[0].node(0).order("SET old 1");
    pair.await_source();
    pair.links[0].kill();
    pair.sites[0][0].restart_as(Make::Ours, &["--databases", "16"]);
    pair.sites[0].node(0).order("MSET new 1 newer 2");
    pair.links[0].spawn();
    await_that("the standby says why it waits", || {
        assert_eq!(pair.sites[1].node(0).ask("MGET old new"), "[1 nil]");
        pair.status(1)["problem"].to_string().contains("rejoin follows the source")
    });
    assert_eq!(pair.sites[0].node(0).figure("sync_full"), 0);
    pair.tools.run(&pair.line("rejoin", 1)).require(1, "only copy");
    pair.tools.must(&pair.line("rejoin --yes", 1));
    let saved = &pair.tools.files("site-1/replaced")[0];
    assert!(pair.tools.must(&format!("set-aside show {}", saved.display())).contains(r#"key "old""#));
    await_data("the standby follows", || pair.sites[1].node(0).ask("MGET old new") == "[nil 1]");

    pair.links[1].kill();
    pair.sites[1][0].restart_as(Make::Ours, &["--databases", "16"]);
    assert!(pair.sites[1].node(0).ask("SET stray 1").starts_with("READONLY"));
    assert!(pair.sites[1].node(0).ask("GET new").starts_with("LOADING"));
    pair.links[1].spawn();
    await_data("the standby has its keys again", || pair.sites[1].node(0).ask("MGET old new") == "[nil 1]");
}

#[test]
fn slots_that_leave_a_shard_while_the_link_is_down_are_no_break() {
    let mut pair = Pair::of([3, 1], Duration::ZERO);
    pair.sites[0].connect(0).order("MSET a 1 b 2 c 3");
    pair.await_source();
    pair.links[0].kill();
    let [giver, taker] = [0, 1].map(|at| pair.sites[0].node(at));
    let slots = giver.own_slots();
    move_slots(giver, slots[0], slots[slots.len() - 1], taker);
    assert!(giver.own_slots().is_empty());
    giver.signal("-STOP");
    pair.links[0].spawn();
    pair.await_source();
    assert_eq!(pair.sites[1].node(0).ask("MGET a b c"), "[1 2 3]");
}

#[test]
fn a_switch_refuses_a_standby_with_too_little_memory_unless_it_is_forced() {
    let pair = Pair::of([1, 1], Duration::ZERO);
    let west = pair.sites[1].node(0);
    west.order("CONFIG SET notify-keyspace-events Ex");
    west.order(&format!("CONFIG SET maxmemory {}", west.figure("used_memory") / 2));
    pair.await_status(0, "blockers", "too little memory");
    pair.tools.run(&pair.line("switch --to", 1)).require_refusal("too little memory");
    pair.sites[0].node(0).order("FLUSHALL");
    assert!(pair.tools.must(&pair.line("switch --force --to", 1)).contains("notify-keyspace-events"));
}

#[test]
fn the_old_site_sets_only_its_late_functions_and_users_aside() {
    let mut pair = Pair::start(vec![site::filled(1, 0), site::start(1, 0)], Duration::ZERO);
    pair.links[0].kill();
    let [mut east, mut west] = [0, 1].map(|at| pair.sites[at].connect(0));
    load_function(&mut east, "late", 7);
    assert_eq!(east.ask("ACL SETUSER late on >secret; FUNCTION DELETE answer"), "OK; OK");
    pair.tools.must(&pair.line("promote --yes", 1));
    west.order("ACL SETUSER app >newer");
    pair.links[0].spawn();
    await_that("the old link knows", || pair.status(0)["role"] == "fenced");
    let files = pair.tools.files("site-0/set-aside");
    let (removals, writes): (Vec<_>, Vec<_>) =
        files.iter().partition(|file| file.to_string_lossy().contains("deleted-or-lost"));
    pair.tools.must(&format!("set-aside replay {} {}", writes[0].display(), pair.sites[1].plain_address(0)));
    assert_eq!(west.ask("FCALL late 0; FCALL answer 0; AUTH late secret; AUTH app newer"), "7; 42; OK; OK");
    assert!(pair.tools.must(&format!("set-aside show {}", removals[0].display())).contains(r#""DELETE" "answer""#));
}

#[test]
fn a_removed_standby_has_the_last_write_whichever_link_ends_first() {
    side_by_side([true, false], |ends_source| {
        let pair = Pair::of([1, 1], ONE_WAY * 4);
        pair.sites[0].node(0).order("SET last 1");
        if ends_source {
            pair.tools.must(&pair.line("end", 0));
        }
        pair.tools.must(&pair.line("end --open", 1));
        assert_eq!(pair.sites[1].node(0).ask("GET last; SET next 1"), "1; OK");
    });
}

#[test]
fn a_switch_closes_subscribers_and_a_link_with_an_old_or_empty_directory_takes_its_role_from_its_servers() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    let state_file = pair.tools.path("site-0/link-state");
    let old_state = std::fs::read(&state_file).unwrap();
    let mut subscriber = pair.sites[0].connect(0);
    subscriber.ask("SUBSCRIBE news");
    pair.tools.must(&pair.line("switch --to", 1));
    assert_eq!(subscriber.hear(), "closed");
    pair.sites[1].node(0).order("SET a 1");
    await_that("the servers know the new term", || pair.sites[0].node(0).info("journal0").contains("term=2"));
    for link in &mut pair.links {
        link.kill();
    }
    std::fs::write(&state_file, old_state).unwrap();
    pair.links[0].spawn();
    await_that("the link is the standby again", || {
        assert!(pair.sites[0].node(0).ask("SET split 1").starts_with("READONLY"));
        pair.status(0)["role"] == "standby"
    });

    std::fs::remove_dir_all(pair.tools.path("site-1")).unwrap();
    pair.links[1].spawn();
    assert_eq!(pair.await_source(), 1);
    assert_eq!(pair.sites[0].node(0).ask("GET a"), "1");
}

/// Makes a server look as if it had never met the link.
fn forget_link(server: &Server) {
    let entry = server.info("journal0");
    assert_eq!(server.ask(&format!("JOURNAL FORGET {}", entry.split(['=', ',']).nth(1).unwrap())), "1");
}

#[test]
fn a_promotion_fences_a_site_whose_link_has_lost_its_directory() {
    side_by_side([false, true], |loses_record| {
        let mut pair = Pair::of([1, 1], Duration::ZERO);
        pair.lose_directory(0);
        if loses_record {
            forget_link(pair.sites[0].node(0));
        }
        pair.sites[0].node(0).order("SET late 1");
        pair.tools.must(&pair.line("promote --yes", 1));
        pair.links[0].spawn();
        pair.await_status(0, "problem", "has all keys");
        pair.tools.run(&pair.line("promote --yes", 0)).require(1, "To return without a loss");
        let snapshot = &pair.tools.files("site-0/set-aside")[0];
        let replay = format!("set-aside replay {} {}", snapshot.display(), pair.sites[1].plain_address(0));
        pair.tools.run(&replay).require(1, "deleted since");
        assert!(pair.tools.must(&format!("{replay} --yes")).contains("Applied 1 write"));
        assert!(pair.sites[0].node(0).ask("SET split 1").starts_with("READONLY"));
        pair.tools.must(&pair.line("rejoin", 0));
        assert_eq!(pair.await_source(), 1);
    });
}

#[test]
fn a_promotion_fences_a_shard_that_the_old_link_has_never_met() {
    let mut pair = Pair::of([2, 1], Duration::ZERO);
    pair.links[0].kill();
    forget_link(pair.sites[0].node(1));
    pair.tools.must(&pair.line("promote --yes", 1));
    pair.sites[0].node(1).await_info("journal_read_only", "1");
}

#[test]
fn a_replaced_site_that_returns_is_fenced_and_not_taken_for_the_peer() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.links[0].kill();
    // It obeys no fence until its link is back, like a server that is down.
    forget_link(pair.sites[0].node(0));
    pair.tools.must(&pair.line("promote --yes", 1));
    pair.links[1].kill();
    let heir = site::start(1, 0);
    let west = pair.addresses[1];
    let north = format!("127.0.0.1:{}", free_port());
    let _links = [
        format!("link serve {} --dir site-1 --listen {west} --peer {north}", pair.sites[1].node(0).address()),
        format!("link serve {} --dir north --listen {north} --peer {west} --standby", heir.plain_address(0)),
    ]
    .map(|line| pair.tools.start(&line));
    await_that("the new site follows", || pair.tools.run(&format!("link status {north}")).is_ok());
    pair.tools.must(&format!("link switch --to {north}"));
    pair.links[0].spawn();
    pair.sites[0].node(0).await_info("journal_read_only", "1");
    heir.node(0).order("SET next 1");
    await_data("the standby goes on", || pair.sites[1].node(0).ask("GET next") == "1");
}

#[test]
fn a_fenced_site_is_promoted_when_the_other_one_is_lost_too_and_a_rebuilt_one_follows() {
    let mut pair = Pair::of([1, 1], Duration::ZERO);
    pair.links[0].kill();
    pair.tools.must(&pair.line("promote --yes", 1));
    pair.sites[0].node(0).await_info("journal_read_only", "1");
    pair.lose_directory(1);
    pair.links[0].spawn();
    pair.await_status(0, "problem", "promote here");
    assert!(pair.tools.must(&pair.line("promote --yes", 0)).contains("lacks all writes"));
    pair.sites[0].node(0).order("SET a 1");

    let rebuilt = site::start(1, 0);
    let [east, west] = pair.addresses;
    let line = format!("link serve {} --dir site-1 --listen {west} --peer {east}", rebuilt.plain_address(0));
    let _link = pair.tools.start(&line);
    await_data("the rebuilt site follows", || rebuilt.node(0).ask("GET a") == "1");
}
