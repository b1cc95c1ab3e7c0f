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

use quorate_interop::{assert_in_time, await_that, setting};

use self::site::Site;
use self::story::{Entry, Form, Incident, Load, Pace, Scene, Story, Work};

fn play(story: &Story, directives: &str) {
    println!("{story:?}");
    let Some(mut site) = Site::start_with(story, directives) else { return };
    for (number, scene) in story.scenes.iter().enumerate() {
        site.play(number, scene);
    }
    println!("{}", site.peaks());
}

fn play_drawn(shard_count: u8) {
    let first = setting("QUORATE_SEED", 0);
    for seed in first..first + setting("QUORATE_STORIES", 1) {
        println!("QUORATE_SEED={seed}");
        play(&Story::draw(seed, shard_count), "");
    }
}

#[test]
fn drawn_stories_hold_on_one_shard() {
    play_drawn(1);
}

#[test]
fn drawn_stories_hold_on_two_shards() {
    play_drawn(2);
}

/// `QUORATE_WRITERS=200` is the full size.
#[test]
fn many_clients_write_8_mb_at_once_and_the_sync_set_stays() {
    let work = Work::Writes { clients: setting("QUORATE_WRITERS", 16) as usize, bytes: 8 << 20, form: Form::Pipeline };
    let scene = |entry| Scene { loads: vec![Load { entry, work }], incident: Incident::None };
    let story = Story { shard_count: 1, fill_percent: 20, scenes: vec![scene(Entry::Proxy), scene(Entry::Replica)] };
    let Some(mut site) = Site::start(&story) else { return };
    let changes = site.sync_set_changes();
    for (number, scene) in story.scenes.iter().enumerate() {
        site.play(number, scene);
    }
    println!("{}", site.peaks());
    assert_in_time!(site.sync_set_changes() == changes, "the sync set has changed");
}

#[test]
fn a_proxy_follows_the_limit_of_its_container() {
    let Some(site) = Site::start(&Story { shard_count: 1, fill_percent: 0, scenes: Vec::new() }) else { return };
    let refusal = site.try_write(17 << 20).unwrap();
    assert!(refusal.ends_with("--max-memory of the proxy, which allows 16777216 bytes"), "{refusal}");
    site.resize_proxy(256 << 20);
    await_that("the proxy takes the request", || site.try_write(17 << 20).is_none());
    let refusal = site.try_write(50 << 20).unwrap();
    assert!(refusal.contains("maxmemory-clients of the primary"), "{refusal}");
}

#[test]
fn a_reply_exceeds_its_part_only_while_keys_leave_room() {
    let Some(site) = Site::start(&Story { shard_count: 1, fill_percent: 0, scenes: Vec::new() }) else { return };
    assert_eq!(site.try_write(1_000_000), None);
    assert_eq!(site.try_read(30), None);
    site.fill(92);
    await_that("the reply is refused", || site.try_read(30).is_some_and(|error| error.contains("maxmemory-clients")));
    assert_eq!(site.try_read(15), None);
}

#[test]
fn the_parts_of_replies_from_two_shards_never_wait_for_each_other() {
    let work = Work::Reads { clients: 40, bytes: 3_000_000, form: Form::Spread, pace: Pace::Fast };
    let scene = Scene { loads: vec![Load { entry: Entry::Primary, work }], incident: Incident::None };
    play(&Story { shard_count: 2, fill_percent: 0, scenes: vec![scene] }, "");
}

fn slow_reads(entry: Entry, clients: usize, bytes: usize, form: Form) -> Scene {
    let work = Work::Reads { clients, bytes, form, pace: Pace::Slow };
    Scene { loads: vec![Load { entry, work }], incident: Incident::None }
}

#[test]
fn long_replies_from_two_shards_stay_within_the_budget() {
    let scenes = vec![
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
        Scene { loads: vec![Load { entry: Entry::Primary, work: longest }], incident: Incident::None },
    ];
    play(&Story { shard_count: 1, fill_percent: 70, scenes }, "network-threads 4");
}

#[test]
fn a_hash_of_most_of_the_keys_is_renamed_and_saved_beside_a_backup() {
    let load = Load { entry: Entry::Proxy, work: Work::Collection { bytes: 100_000_000 } };
    let scene = Scene { loads: vec![load], incident: Incident::Backup };
    play(&Story { shard_count: 1, fill_percent: 75, scenes: vec![scene] }, "");
}
