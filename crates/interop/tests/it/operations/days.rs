//! Plays a few short operator days, if this machine allows network namespaces. `cargo xtask days` draws many more.

use std::path::Path;
use std::process::Command;

use clap::ValueEnum as _;
use quorate_interop::days::{Action, Builds, Oracle, Outcome, Restrictions, Setting, draw, play, seed_of_commit};
use quorate_interop::harness::{Topology, are_possible};
use quorate_interop::{Ran, binary, skip_unless, tests};

fn outcome(day: &str, server: &Path, logs: &Path) -> Outcome {
    let builds = Builds { server: server.to_owned(), release: None };
    play(&day.parse().unwrap(), &builds, logs).unwrap_or_else(|why| panic!("{why}"))
}

fn ends_well(day: &str) {
    skip_unless!(are_possible());
    let logs = tempfile::tempdir().unwrap();
    let outcome = outcome(day, Path::new(&binary()), logs.path());
    if !outcome.findings.is_empty() {
        let findings: Vec<String> = outcome.findings.iter().map(ToString::to_string).collect();
        // A deployment that does not heal in time has missed a deadline. All other oracles judge safety.
        let is_late = outcome.findings.iter().all(|finding| {
            finding.violation.oracle == Oracle::Healing && finding.violation.text.starts_with("waited ")
        });
        let mark = if is_late { quorate_interop::deadline::MISSED_DEADLINE } else { "" };
        panic!("{mark}{day}\n{}\nlogs: {}\n{}", findings.join("\n"), logs.keep().display(), outcome.commands);
    }
    assert!(outcome.writes > 0, "{outcome:?}");
}

tests! {
    durable_writes_are_switched_on_at_running_replicas => ends_well("replication everysec switch-durable:0");
    durable_writes_are_switched_on_under_running_sentinels => ends_well("sentinel everysec switch-durable:0");
    durable_writes_are_switched_on_in_a_running_cluster => ends_well("cluster everysec switch-durable:0");
    a_durable_shard_under_sentinels_survives_a_kill_and_a_lost_directory =>
        ends_well("sentinel durable,password,types,expiries,readers,transactions kill:0,lose-directory:2");
    replicas_with_names_and_tls_get_a_new_certificate_and_a_new_primary =>
        ends_well("replication everysec,tls,names,ipv6,functions,scripts change-certificate:0,kill:0");
    files_that_an_operator_has_just_copied_survive_a_power_failure =>
        ends_well("replication always old-directory:63,power-loss");
    replicas_set_aside_what_an_emptied_primary_lacks => ends_well("replication always kill-all:1+lose-data");
    a_cluster_gets_a_replica_and_loses_a_primary =>
        ends_well("cluster rdb,types,blocking-pops,subscribers add-node:0,kill:8");
    a_store_gets_a_new_password_and_survives_a_host_whenever_status_says_so =>
        ends_well("store durable,always,password,voting-replicas,plain-client change-password:0,kill:0");
    a_store_replaces_a_primary_behind_a_blocked_port =>
        ends_well("store durable,always,voting-replicas,plain-client blocked-port:0");
    /// The standby and the restore have two shards, and the day ends with a switch.
    a_backup_and_a_standby_with_the_least_rights_follow_a_handover =>
        ends_well("replication users,tls,types,expiries,functions,databases,backup,standby handover:1");
    /// A primary returns with old data and without its sync set.
    status_names_the_way_out_of_an_outage_of_a_durable_cluster => ends_well("joined-cluster durable,everysec outage:1");
    /// Each new primary still holds replies that it has relayed as a replica.
    clients_notice_no_durable_handovers_back_and_forth =>
        ends_well(&format!("witness durable,always,readers {}", ["handover:0"; 8].join(",")));
    clients_that_are_not_relayed_get_no_unknown_outcome_in_a_durable_handover =>
        ends_well("witness durable,users,busy-list,scripts,scans,subscribers handover:0,handover:0");
}

#[test]
fn a_server_that_forgets_its_data_is_caught_and_leaves_a_script() {
    skip_unless!(are_possible());
    let place = tempfile::tempdir().unwrap();
    let server = place.path().join("forgetful");
    let logs = place.path().join("logs");
    let script = format!(
        "#!/bin/sh\n[ $1 = server ] && rm -f \"${{2%/*}}\"/data*/dump.rdb\nexec {} \"$@\"\n",
        binary().display()
    );
    // Another program writes the file. A descriptor of this process could keep it busy in a child of another test.
    let create = r#"printf %s "$1" > "$0" && chmod +x "$0""#;
    Ran::of(Command::new("sh").args(["-c", create]).arg(&server).arg(script)).must();
    let outcome = outcome("replication rdb restart-all:0", &server, &logs);
    assert!(outcome.findings.iter().any(|finding| finding.violation.oracle == Oracle::Loss), "{outcome:?}");
    assert!(outcome.commands.contains("signal TERM 2\n") && logs.join("host0.log").is_file(), "{outcome:?}");
    Ran::of(Command::new("bash").arg("-n").arg(logs.join("day.sh"))).must();
}

/// These days are short, and leave out what is slow or needs another program.
#[test]
fn the_days_that_follow_from_the_commit_end_well() {
    use Setting::{AllReleased, LongDelay, SlowLoad, SomeRedis, SomeReleased, SomeValkey};
    let topology = vec![Topology::Replication, Topology::Sentinel, Topology::Witness, Topology::Cluster];
    let mut without = vec![SomeReleased, AllReleased, SomeRedis, SomeValkey, LongDelay, SlowLoad];
    without.extend(Setting::value_variants().iter().filter(|setting| setting.is_pressure()));
    let mut except = Action::value_variants().to_vec();
    except.retain(|action| action.is_pressure() || action.needs_store());
    let restrictions = Restrictions { topology, without, except, steps: 1, ..Restrictions::default() };
    // An unpacked archive has no commit.
    let first = seed_of_commit().unwrap_or(0);
    for seed in first..first + 3 {
        ends_well(&draw(seed, &restrictions).unwrap().to_string());
    }
}
