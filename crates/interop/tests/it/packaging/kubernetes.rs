//! Installs the Helm chart with real Helm into a real control plane, and operates it under load.
//!
//! By default, two releases take a few steps, with IPv6 and a short cache of DNS. These variables choose more:
//!
//! | variable | meaning |
//! | --- | --- |
//! | `CHART_RUNS` | `all`, or the names of runs, such as `sentinel-memory-durable,cluster-upgrade`. They use IPv4 |
//! | `CHART_DNS_SECONDS` | the time for which DNS caches an answer, instead of 30 |
//! | `QUORATE_MEASURE` | also checks that no planned step holds writes back for long; for an idle machine |
//! | `QUORATE_RELEASE` | the binary of commit 582cc95, for the runs that upgrade from its chart |

mod steps;

use std::path::PathBuf;
use std::time::Duration;

use quorate_interop::binary;
use quorate_interop::harness::runs::in_parallel;
use quorate_interop::kubernetes::{self, Family, Plan};

use self::steps::{IMAGE, Mode, RELEASED_IMAGE, Run, Step};

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|text| !text.is_empty())
}

fn short_runs() -> Vec<Run> {
    let run = |mode, name: &str, steps: &[Step]| Run {
        name: name.to_owned(),
        mode,
        has_volumes: true,
        is_durable: false,
        has_tls: mode == Mode::Sentinel,
        is_small: true,
        steps: steps.to_vec(),
    };
    vec![
        run(Mode::Sentinel, "sentinel", &[Step::Install, Step::LoseVolume, Step::ChangeSetting]),
        run(Mode::Cluster, "cluster", &[Step::Install, Step::AddZone, Step::RemoveZone]),
    ]
}

/// Each mode with and without volumes and durable writes. The chart of 582cc95 allows only a cluster to have no volumes.
fn all_runs() -> Vec<Run> {
    let mut runs = Vec::new();
    let mut upgrades = Vec::new();
    for mode in [Mode::Sentinel, Mode::Replication, Mode::Cluster] {
        for (has_volumes, is_durable) in [(true, false), (true, true), (false, false), (false, true)] {
            let [memory, durable] =
                [(!has_volumes, "-memory"), (is_durable, "-durable")].map(|(is, word)| if is { word } else { "" });
            let name = format!("{mode:?}{memory}{durable}").to_lowercase();
            let has_tls = mode == Mode::Sentinel && has_volumes && is_durable;
            let run = Run { name, mode, has_volumes, is_durable, has_tls, is_small: false, steps: Step::usual() };
            if has_volumes || mode == Mode::Cluster {
                let steps = vec![Step::InstallReleased, Step::Upgrade, Step::Evict, Step::RemoveRouter];
                upgrades.push(Run { name: format!("{}-upgrade", run.name), steps, ..run.clone() });
            }
            runs.push(run);
        }
    }
    let with_tls = Run { has_tls: true, ..runs[0].clone() };
    runs.push(Run { name: "store".to_owned(), mode: Mode::Store, is_durable: true, ..with_tls.clone() });
    for (name, mode) in [("sentinel-standby", Mode::Sentinel), ("store-standby", Mode::Store)] {
        let steps = vec![Step::Install, Step::AddStandby];
        runs.push(Run { name: name.to_owned(), mode, steps, ..with_tls.clone() });
    }
    runs.into_iter().chain(upgrades).collect()
}

fn chosen_runs(names: &str) -> Vec<Run> {
    let mut runs = all_runs();
    runs.retain(|run| names == "all" || names.split(',').any(|name| name == run.name));
    assert!(names == "all" || runs.len() == names.split(',').count(), "CHART_RUNS names an unknown run");
    if variable("QUORATE_RELEASE").is_none() && runs.iter().any(|run| run.steps.contains(&Step::Upgrade)) {
        println!("SKIPPED the upgrade of the chart: QUORATE_RELEASE names no binary");
        runs.retain(|run| !run.steps.contains(&Step::Upgrade));
    }
    runs
}

#[test]
fn the_chart_loses_no_write_on_a_real_control_plane() {
    let dns_seconds = variable("CHART_DNS_SECONDS").map_or(30, |text| text.parse().unwrap());
    let (runs, family, seconds) = match variable("CHART_RUNS") {
        None => (short_runs(), Family::V6, 1),
        Some(names) => (chosen_runs(&names), Family::V4, dns_seconds),
    };
    let released = variable("QUORATE_RELEASE").map(|path| (RELEASED_IMAGE.to_owned(), PathBuf::from(path)));
    let images = released.into_iter().chain([(IMAGE.to_owned(), binary().into())]).collect();
    kubernetes::run(Plan { family, dns_cache: Duration::from_secs(seconds), images }, |kubernetes| {
        in_parallel(4, runs, |run| run.play(kubernetes, seconds));
    });
}
