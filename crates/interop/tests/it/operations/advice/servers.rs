//! The advice about single servers, their files, sync sets, Sentinels and journals.

use std::io::Write as _;

use quorate_advice::Advice;
use quorate_interop::cluster::addresses;
use quorate_interop::sentinels::NAME;
use quorate_interop::{Make, Server, Talk as _};

use super::{await_advice, await_healthy, cure, follow, status};
use crate::durable::{ALWAYS, set, shard};

pub(super) fn a_primary_goes_on_with_one_copy() -> Advice {
    let [mut primary, replicas @ ..] = shard::<3>(&format!("{ALWAYS}\nsync-require-second-copy yes"));
    // They still vote.
    for replica in &replicas {
        replica.order("CLIENT PAUSE 600000 WRITE");
    }
    let _writer = primary.begin("SET waits 1");
    let advice = Advice::GoOnAlone;
    await_advice([&primary], &advice);
    follow(&advice, &mut primary);
    set(&primary, "alone", "1");
    for replica in &replicas {
        replica.order("CLIENT UNPAUSE");
    }
    await_healthy([&primary]);
    advice
}

pub(super) fn a_silent_voter_is_retired() -> Advice {
    let [primary, _replica, mut lost] = shard("");
    lost.kill();
    cure(Advice::RetireVoter { voter: lost.address().to_string() }, &mut [primary], 0)
}

pub(super) fn sentinels_with_one_epoch_agree() -> Advice {
    let servers = Server::pair(Make::Ours, &[]).unwrap();
    let mut sentinels = servers.each_ref().map(|server| {
        let lines = format!("sentinel monitor {NAME} 127.0.0.1 {} 2\nsentinel config-epoch {NAME} 4", server.port());
        Server::sentinel(Make::Redis, &lines)
    });
    cure(Advice::ResetSentinelEpoch, &mut sentinels, 1)
}

pub(super) fn a_long_script_or_function_ends() -> Advice {
    let mut server = Server::start(&["--busy-reply-threshold", "10"]);
    let library = "#!lua name=slow\nredis.register_function('spin', function() while true do end end)";
    assert_eq!(server.ask_words(&["FUNCTION", "LOAD", library]), "slow");
    let digest = server.ask_words(&["SCRIPT", "LOAD", "while true do end"]);
    let mut end = |request: &str, is_function| {
        let mut caller = server.begin(request);
        let advice = cure(Advice::KillScript { is_function }, std::slice::from_mut(&mut server), 0);
        assert!(caller.hear().contains("killed"));
        advice
    };
    end(&format!("EVALSHA {digest} 0"), false);
    end("FCALL spin 0", true)
}

pub(super) fn files_that_were_set_aside_are_found() -> Advice {
    let [primary, mut other] = [(); 2].map(|()| Server::start(&["--appendonly", "yes"]));
    primary.order("SET a 1");
    other.order(&format!("SET b 2; REJOIN 127.0.0.1 {}", primary.port()));
    let advice = Advice::ClearSetAside { directory: other.directory().display().to_string() };
    await_advice([&other], &advice);
    other.await_link();
    assert!(!status([&other]).is_ok());
    follow(&advice, &mut other);
    await_healthy([&other]);
    advice
}

pub(super) fn a_damaged_log_is_repaired() -> Advice {
    let mut server = Server::configured(Make::Ours, &format!("{ALWAYS}\naof-load-truncated no"));
    server.order("SET kept 1");
    let directory = server.directory().join("appendonlydir");
    let manifest = directory.join("appendonly.aof.manifest").display().to_string();
    let advice = Advice::RepairLog { directory: directory.display().to_string(), manifest };
    for damage in ["*3\r\n$3\r\nSET", "nonsense\r\n*1\r\n$4\r\nPING\r\n"] {
        server.kill();
        std::fs::remove_file(server.directory().join("log")).unwrap();
        let mut file = std::fs::File::options().append(true).open(directory.join("appendonly.aof.1.incr.aof")).unwrap();
        file.write_all(damage.as_bytes()).unwrap();
        server.spawn();
        assert!(!server.await_end());
        server.await_log(&advice.to_string());
        follow(&advice, &mut server);
        server.restart();
        await_healthy([&server]);
        assert_eq!(server.ask("GET kept"), "1");
    }
    advice
}

pub(super) fn the_snapshot_of_a_killed_process_is_loaded() -> Advice {
    let mut server = Server::configured(Make::Ours, "");
    server.order("SET a 1; SAVE");
    let file = format!("./temp-{}-1.rdb", server.pid());
    server.kill();
    std::fs::rename(server.directory().join("dump.rdb"), server.directory().join(&file)).unwrap();
    server.restart();
    let advice = Advice::LoadUnfinishedSave { file, target: "dump.rdb".to_owned() };
    server.await_log(&advice.to_string());
    follow(&advice, &mut server);
    await_healthy([&server]);
    assert_eq!(server.ask("GET a"), "1");
    advice
}

/// `requests` cause a problem of the journal, and get these replies. `advice` gets the primaries.
fn end_problem_of_journal(requests: &str, replies: &str, advice: fn(Vec<String>) -> Advice) -> Advice {
    let mut servers = [Server::start(&[])];
    servers[0].connect().converse(&[(requests, replies)]);
    let advice = cure(advice(addresses(&servers)), &mut servers, 0);
    servers[0].order("SET open 1");
    advice
}

pub(super) fn a_silent_backup_is_forgotten() -> Advice {
    let advice = |primaries| Advice::ForgetBackup { primaries, name: "/my%20backup".to_owned() };
    end_problem_of_journal("JOURNAL REGISTER /my%20backup backup 0", "0", advice)
}

pub(super) fn a_silent_link_is_forgotten() -> Advice {
    let advice = |primaries| Advice::ForgetLink { primaries, name: "link-1".to_owned() };
    end_problem_of_journal("JOURNAL REGISTER link-1 link 1", "0", advice)
}

pub(super) fn a_read_only_deployment_opens() -> Advice {
    let requests = "JOURNAL REGISTER link-1 link 1; JOURNAL FENCE link-1 2; JOURNAL FORGET link-1";
    end_problem_of_journal(requests, "0; *", |primaries| Advice::OpenDeployment { primaries })
}
