//! Provokes each kind of advice with real processes, follows it as printed, and requires that the problem ends.

mod cluster;
mod downloads;
mod outages;
mod servers;

use std::net::SocketAddr;
use std::process::Command;

use quorate_advice::{Advice, Step};
use quorate_interop::cluster::addresses;
use quorate_interop::{Ran, Server, await_result, binary, tool, try_ask};
use quorate_topology::recovery::Trouble;

use crate::production::clones;

/// Declares a test for each variant of an enum. The `match` doesn't compile if one is left out.
macro_rules! test_each {
    ($kinds:ident: $($kind:ident => $module:ident::$test:ident,)*) => {
        const _: fn(&$kinds) = |kind| match kind {
            $($kinds::$kind { .. })|* => {}
        };
        $(#[test]
        fn $test() {
            let followed = $module::$test();
            assert!(matches!(followed, $kinds::$kind { .. }), "{followed:?}");
        })*
    };
}

test_each! { Advice:
    RecoverMajority => cluster::a_lost_majority_is_recovered,
    RecoverShard => cluster::a_shard_without_any_node_is_recovered,
    DeleteAwaitedReplica => cluster::an_awaited_replica_is_deleted,
    DeleteReplacedNode => cluster::a_replaced_node_is_deleted,
    PromoteReplica => cluster::a_replica_with_more_data_is_promoted,
    TakeSlots => cluster::an_idle_node_takes_slots,
    FollowPrimary => cluster::an_idle_node_becomes_a_replica,
    MoveStrayKeys => cluster::stray_keys_reach_their_owner,
    MeetMember => cluster::a_forgotten_node_joins_again,
    AddUnknownNode => cluster::an_unknown_node_is_added,
    DropKeys => cluster::a_node_with_keys_founds_a_cluster_without_them,
    LeadWithKeys => cluster::an_unknown_node_leads_with_its_keys,
    MakeOwnDeployment => clones::copies_of_all_hosts_stay_out_and_their_advice_makes_a_deployment_of_their_own,
    ReplaceOriginal => clones::a_refused_copy_replaces_its_original_only_on_request_and_all_hosts_may_move_at_once,
    RenewSentinelId => clones::a_sentinel_with_a_copied_file_is_refused_until_it_follows_its_advice,
    GoOnAlone => servers::a_primary_goes_on_with_one_copy,
    RetireVoter => servers::a_silent_voter_is_retired,
    ResetSentinelEpoch => servers::sentinels_with_one_epoch_agree,
    KillScript => servers::a_long_script_or_function_ends,
    ClearSetAside => servers::files_that_were_set_aside_are_found,
    RepairLog => servers::a_damaged_log_is_repaired,
    LoadUnfinishedSave => servers::the_snapshot_of_a_killed_process_is_loaded,
    ForgetBackup => servers::a_silent_backup_is_forgotten,
    ForgetLink => servers::a_silent_link_is_forgotten,
    OpenDeployment => servers::a_read_only_deployment_opens,
}

test_each! { Trouble:
    SecondPrimary => outages::two_primaries_become_one,
    KeepsKeys => outages::the_replica_of_an_emptied_primary_leads,
    NamedAsPrimary => outages::sentinels_name_a_primary_again,
    OtherSyncSet => outages::a_replica_changes_its_sync_set,
    LostSyncSet => outages::a_primary_without_its_sync_set_is_replaced,
    CannotLead => outages::an_incomplete_primary_is_replaced,
    Circle => outages::a_circle_of_replicas_gets_a_primary,
    SecondFounding => outages::two_foundings_are_reported_and_keep_both_datasets,
    Separate => outages::separate_servers_are_joined,
}

fn status<'s>(servers: impl IntoIterator<Item = &'s Server>) -> Ran {
    tool(&format!("status {}", addresses(servers).join(" ")))
}

/// Returns the first report that fits. The output of a failed test has it too.
#[track_caller]
fn await_status<'s>(servers: impl IntoIterator<Item = &'s Server>, what: &str, fits: impl Fn(&Ran) -> bool) -> String {
    let servers = Vec::from_iter(servers);
    let report = await_result(&format!("status says: {what}"), || status(servers.iter().copied()), fits);
    println!("{}", report.out);
    report.out
}

/// Returns the first report with this advice, or this part of one.
#[track_caller]
fn await_advice<'s>(servers: impl IntoIterator<Item = &'s Server>, advice: &(impl ToString + ?Sized)) -> String {
    let text = advice.to_string();
    await_status(servers, &text, |report| report.out.contains(&text))
}

#[track_caller]
fn await_healthy<'s>(servers: impl IntoIterator<Item = &'s Server>) {
    await_status(servers, "healthy", Ran::is_ok);
}

/// Waits until `status` gives the advice about one of the servers, and follows it.
#[track_caller]
fn obey(advice: &Advice, servers: &mut [Server], subject: usize) {
    await_advice(&*servers, advice);
    follow(advice, &mut servers[subject]);
}

/// Like [`obey`], for an advice that leaves the servers healthy.
#[track_caller]
fn cure(advice: Advice, servers: &mut [Server], subject: usize) -> Advice {
    obey(&advice, servers, subject);
    await_healthy(&*servers);
    advice
}

/// Performs the steps. `subject` is the server that the advice is about.
#[track_caller]
fn follow(advice: &Advice, subject: &mut Server) {
    let own_address = subject.address();
    let mut printed = String::new();
    for step in advice.steps() {
        match &step {
            Step::Send { to, words } => send(to.parse().unwrap_or(own_address), &words.join(" ")),
            Step::Run { .. } => printed = paste(step.to_string().strip_prefix("run ").unwrap()),
            Step::BackUp(server) => _ = download(server.parse().unwrap_or(own_address)),
            Step::Stop(_) => subject.kill(),
            Step::Start { directives } => {
                subject.configure(&directives.join("\n"));
                subject.restart();
            }
            Step::CopyDirectory(directory) => _ = paste(&format!("cp -a '{directory}' '{directory}.copy'")),
            Step::DeleteFile(file) => std::fs::remove_file(file).unwrap(),
            Step::Rename { from, to } => {
                std::fs::rename(subject.directory().join(from), subject.directory().join(to)).unwrap();
            }
            Step::DeleteLine(start) => {
                subject.edit(|text| text.split_inclusive('\n').filter(|line| !line.starts_with(start)).collect());
            }
            Step::ReplayOrRemove => {
                for line in printed.lines() {
                    tool(&format!("set-aside remove {}", line.rsplit(' ').next().unwrap())).must();
                }
            }
        }
    }
}

#[track_caller]
fn send(to: SocketAddr, command: &str) {
    let reply = try_ask(to, command);
    assert!(reply.starts_with("OK") || reply == "1", "{command} at {to}: {reply}");
}

/// Runs a line in a shell, and confirms its question.
#[track_caller]
fn paste(line: &str) -> String {
    // These ask only at a terminal.
    let consent = if line.starts_with("quorate cluster") { "--yes" } else { "" };
    let script = format!("quorate() {{ \"$0\" \"$@\"; }}; echo yes | {line} {consent}");
    Ran::of(Command::new("sh").args(["-c", &script]).arg(binary())).must()
}

/// Runs `redis-cli --rdb`, and returns what `quorate check-rdb` says about the file.
#[track_caller]
fn download(server: SocketAddr) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("copy.rdb");
    paste(&format!("redis-cli -h {} -p {} --rdb {}", server.ip(), server.port(), file.display()));
    tool(&format!("check-rdb {}", file.display())).must()
}
