//! Plays drawn stories of heavy work against hosts of 256 MiB and a proxy of 64 MiB, each under a limit of the kernel.
//!
//! - The kernel kills nothing, and no replica needs a full sync.
//! - A client that reads its replies is never closed.
//! - Each request runs once, or gets an error that says why and was not done.
//!
//! `QUORATE_STORIES` is the number of stories for each number of shards, and `QUORATE_SEED` the seed of the first one.

mod application;
mod loads;
mod site;
mod story;

use quorate_interop::{assert_contains, assert_in_time, await_that, setting, tests};

use self::site::Site;
use self::story::{Entry, Form, Incident, Load, Pace, Scene, Story, Work};

fn play(story: &Story, options: &str) {
    println!("{story:?}");
    let Some(mut site) = Site::start(story, options) else { return };
    site.play(story);
}

/// One load, without an incident.
fn calm(entry: Entry, work: Work) -> Scene {
    Scene { loads: vec![Load { entry, work }], incident: Incident::None }
}

const IDLE: Story = Story { shard_count: 1, fill_percent: 0, scenes: Vec::new() };

fn play_drawn(shard_count: u8) {
    let first = setting("QUORATE_SEED", 0);
    for seed in first..first + setting("QUORATE_STORIES", 1) {
        println!("QUORATE_SEED={seed}");
        play(&Story::draw(seed, shard_count), "");
    }
}

tests! {
    drawn_stories_hold_on_one_shard => play_drawn(1);
    drawn_stories_hold_on_two_shards => play_drawn(2);
}

/// `QUORATE_WRITERS=200` is the full size.
#[test]
fn many_clients_write_8_mb_at_once_and_the_sync_set_stays() {
    let work = Work::Writes { clients: setting("QUORATE_WRITERS", 16) as usize, bytes: 8 << 20, form: Form::Pipeline };
    let scenes = vec![calm(Entry::Proxy, work), calm(Entry::Replica, work)];
    let story = Story { shard_count: 1, fill_percent: 20, scenes };
    let Some(mut site) = Site::start(&story, "") else { return };
    let changes = site.sync_set_changes();
    site.play(&story);
    assert_in_time!(site.sync_set_changes() == changes, "the sync set has changed");
}

#[test]
fn a_proxy_follows_the_limit_of_its_container() {
    let Some(site) = Site::start(&IDLE, "") else { return };
    let refusal = site.try_write(17 << 20).unwrap();
    assert!(refusal.ends_with("--max-memory of the proxy, which allows 16777216 bytes"), "{refusal}");
    site.resize_proxy(256 << 20);
    await_that("the proxy takes the request", || site.try_write(17 << 20).is_none());
    assert_contains(&site.try_write(50 << 20).unwrap(), &["maxmemory-clients of the primary"]);
}

#[test]
fn a_reply_exceeds_its_part_only_while_keys_leave_room() {
    let Some(site) = Site::start(&IDLE, "") else { return };
    assert_eq!(site.try_write(1_000_000), None);
    assert_eq!(site.try_read(30), None);
    site.fill(92);
    await_that("the reply is refused", || site.try_read(30).is_some_and(|error| error.contains("maxmemory-clients")));
    assert_eq!(site.try_read(15), None);
}

#[test]
fn the_parts_of_replies_from_two_shards_never_wait_for_each_other() {
    let work = Work::Reads { clients: 40, bytes: 3_000_000, form: Form::Spread, pace: Pace::Fast };
    play(&Story { shard_count: 2, fill_percent: 0, scenes: vec![calm(Entry::Primary, work)] }, "");
}

fn slow_reads(entry: Entry, clients: usize, bytes: usize, form: Form) -> Scene {
    calm(entry, Work::Reads { clients, bytes, form, pace: Pace::Slow })
}

#[test]
fn long_replies_from_two_shards_stay_within_the_budget() {
    let scenes = vec![
        Scene { incident: Incident::SilentPrimary, ..slow_reads(Entry::Proxy, 1500, 120_000, Form::Spread) },
        Scene { incident: Incident::SilentPrimary, ..slow_reads(Entry::Proxy, 240, 1_800_000, Form::Spread) },
        slow_reads(Entry::Proxy, 100, 3_000_000, Form::SpreadPipeline),
        slow_reads(Entry::Primary, 100, 3_000_000, Form::Skewed),
        slow_reads(Entry::Proxy, 30, 4_000_000, Form::Transaction),
    ];
    // The balancer may bring the keys of both shards together.
    play(&Story { shard_count: 2, fill_percent: 30, scenes }, "");
}

#[test]
fn long_replies_on_four_threads_stay_within_the_budget() {
    let longest = Work::Reads { clients: 8, bytes: 36_000_000, form: Form::Arguments, pace: Pace::Fast };
    let scenes = vec![
        slow_reads(Entry::Proxy, 60, 3_000_000, Form::Transaction),
        slow_reads(Entry::Replica, 15, 8_000_000, Form::Script),
        calm(Entry::Primary, longest),
    ];
    play(&Story { shard_count: 1, fill_percent: 70, scenes }, "--set network-threads=4");
}

#[test]
fn a_hash_of_most_of_the_keys_is_renamed_and_saved_beside_a_backup() {
    let scene = Scene { incident: Incident::Backup, ..calm(Entry::Proxy, Work::Collection { bytes: 100_000_000 }) };
    play(&Story { shard_count: 1, fill_percent: 75, scenes: vec![scene] }, "");
}
