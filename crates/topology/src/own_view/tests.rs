//! Tests the problems that a single process sees, and their kinds.

use quorate_resp::Reply;

use super::*;
use crate::HealthVerdict;
use crate::question::Question;
use crate::sample::{bulk, list, node, topology};

const PRIMARY: &str = "role:master";
const REPLICA: &str = "role:slave master_host:a master_port:1 master_link_status:up";
const UNLINKED: &str = "role:slave master_host:a master_port:1 master_link_status:down";
const FULL: &str = "used_memory:1000 maxmemory:1000 maxmemory_policy:noeviction";
const SHARD: &str = "1 a:1@2 master - 0 0 1 connected 0-16383\n2 b:1@2 slave 1 0 0 1 connected\n";

fn info(fields: &str) -> String {
    fields.replace(' ', "\r\n")
}

/// The verdict, and the kinds of all problems.
fn seen(fields: &str, reply: impl Fn(&Question) -> Reply) -> String {
    let text = info(fields);
    let reply = |question: &Question| if *question == Question::Info { bulk(&text) } else { reply(question) };
    let facts = Facts::ask(|questions| Some(questions.iter().map(reply).collect())).map(|(_, facts)| facts);
    let health = Health::seen_by(&Info::of(&text), facts.as_ref());
    let kinds = std::collections::BTreeSet::from_iter(health.problems.iter().flat_map(Problem::kind_words));
    format!("{:?} {}", health.verdict, Vec::from_iter(kinds).join(" ")).trim().to_owned()
}

#[test]
fn a_server_or_a_proxy_sees_its_own_problems_and_misses_no_node_that_it_has_not_asked() {
    for (role, fields, expected) in [
        (PRIMARY, "slave0:ip=b,port=1,state=online,offset=0,lag=0", "Healthy"),
        (REPLICA, "", "Healthy"),
        (UNLINKED, "", "Degraded no_link"),
        (UNLINKED, "master_sync_in_progress:1", "Degraded no_link"),
        (PRIMARY, FULL, "Down memory_nearly_full takes_no_writes"),
        (REPLICA, FULL, "Degraded memory_nearly_full"),
        (PRIMARY, "min_slaves_good_slaves:0 min_slaves_to_write:1", "Down takes_no_writes"),
        (PRIMARY, "disk_full:1 writes_refused:1", "Down append_only_file takes_no_writes"),
        (REPLICA, "aof_last_write_status:err", "Degraded append_only_file"),
        (REPLICA, "aof_last_bgrewrite_status:err", "Degraded snapshot_failed"),
        (PRIMARY, "master_repl_offset:99999999 slave0:ip=b,port=1,state=online,offset=0", "Degraded far_behind"),
        (PRIMARY, "sync_repl_members:1", "Degraded only_copy"),
        (PRIMARY, "journal_read_only:1", "Down read_only"),
        (PRIMARY, "journal_read_only:1 journal0:name=n,kind=standby,lag_ms=99000,silent_ms=99000,problem=", "Healthy"),
        (PRIMARY, "script_busy:1", "Down unresponsive"),
        (REPLICA, "data_plane:hangs", "Degraded unresponsive"),
        (PRIMARY, "maxclients:9 connected_clients:8 connected_slaves:1", "Down refuses_clients"),
        (PRIMARY, "maxclients:9 connected_clients:8", "Healthy"),
        (REPLICA, "quorate_version:1 tls_server_cert_expires_in_seconds:0", "Degraded refuses_clients"),
        (REPLICA, "clock_skew_ms:9000", "Degraded other"),
        (PRIMARY, "plain_proxy0:ip=a,login=ended,id=1", "Degraded proxy"),
        ("proxy_ready:1", "proxy_detours:1", "Healthy"),
        ("proxy_ready:1", "proxy_refused_links:1", "Degraded proxy"),
        ("proxy_ready:0", "", "Down proxy"),
    ] {
        assert_eq!(seen(&format!("{role} {fields}"), |_| Reply::Null), expected, "{role} {fields}");
    }
}

#[test]
fn a_node_of_a_cluster_judges_the_others_by_its_view() {
    let failed = SHARD.replace("master", "master,fail");
    let forbidden = SHARD.replace("slave", "slave,nofailover");
    let with_witness = format!("{SHARD}3 c:1@2 master - 0 0 0 connected\n");
    for (own, view, fields, expected) in [
        ("a:1@2 ", SHARD, "", "Healthy"),
        ("b:1@2 ", SHARD, "", "Healthy"),
        ("c:1@2 ", &with_witness, "", "Healthy"),
        (":1@2 ", "1 :1@2 master - 0 0 1 connected 0-16383", "loading:1", "Down no_replica takes_no_writes"),
        ("a:1@2 ", &SHARD.replace("16383", "9"), "", "Down cluster_down"),
        ("b:1@2 ", &failed, "", "Down other slots_failed"),
        ("a:1@2 ", &forbidden, "", "Degraded cannot_take_over"),
        ("b:1@2 ", SHARD, "cluster_takeover_obstacle:lacks_writes", "Degraded cannot_take_over"),
        ("a:1@2 ", SHARD, "cluster_peer0:ip=b,port=1,bus=up,data=down,error=x", "Degraded peer_unreachable"),
        ("b:1@2 ", SHARD, "plain_unreached_primary:a:1", "Degraded gateway_cut_off"),
        ("b:1@2 ", SHARD, "plain_obstacle:cut_off", "Degraded gateway_cut_off"),
        ("a:1@2 ", SHARD, "unreplicated_writes_held:1", "Down writes_held"),
    ] {
        let role = if own.starts_with('b') { REPLICA } else { PRIMARY };
        let found = seen(&format!("redis_mode:cluster {role} {fields}"), |question| match question {
            Question::ClusterNodes => bulk(&view.replace(own, &format!("{own}myself,"))),
            _ => bulk("cluster_state:ok"),
        });
        assert_eq!(found, expected, "{own} {view} {fields}");
    }
}

#[test]
fn a_host_sees_the_placement_of_its_store() {
    let view = "1 a:1@2 myself,master - 0 0 1 connected 0-16383\n2 b:1@2 slave 1 0 0 1 connected\n\
                3 c:1@2 slave 1 0 0 1 connected\n";
    for (places, expected) in [
        (["zone=y", "zone=z"], "Healthy"),
        (["zone=y", "zone=y"], "Degraded placement"),
        (["zone=x`2c1", "zone=z"], "Degraded placement"),
        (["zone=x`2c1", "zone=x`2c1"], "Degraded placement"),
        (["zone=y,machine=m", "zone=z,machine=m"], "Degraded placement"),
    ] {
        let mut fields =
            format!("redis_mode:cluster {PRIMARY} cluster_profile:1 cluster_vote:always availability_zone:x,1");
        for (index, (host, place)) in ["b", "c"].into_iter().zip(places).enumerate() {
            fields += &format!(" cluster_peer{index}:ip={host},port=1,bus=up,data=up,id={},votes=1,{place}", index + 2);
        }
        let found = seen(&fields, |question| match question {
            Question::ClusterNodes => bulk(view),
            _ => bulk("cluster_state:ok"),
        });
        assert_eq!(found, expected, "{places:?}");
    }
}

#[test]
fn a_quoted_text_does_not_change_the_kind() {
    let text = "role:master\r\naof_problem:can't open /srv/the proxy of shop\r\n";
    let (info, facts) = Facts::ask(|questions| Some(questions.iter().map(|_| bulk(text)).collect())).unwrap();
    assert_eq!(Health::seen_by(&info, Some(&facts)).problems[0].kind_words(), ["other"]);
}

#[test]
fn a_sentinel_judges_the_servers_by_its_view() {
    for (flags, replicas, expected) in [
        ("master", &["ip b port 1 flags slave"][..], "Healthy"),
        ("master", &["ip b port 1 flags slave,s_down"], "Degraded other"),
        ("master,s_down", &["ip b port 1"], "Degraded sentinel_finds_down"),
        ("master,s_down,o_down", &[], "Down sentinel_finds_down sentinel_knows_no_replica"),
    ] {
        let found = seen("redis_mode:sentinel", |question| match question {
            Question::SentinelMasters => list(&[&format!("name m ip a port 1 flags {flags}")]),
            Question::SentinelReplicas(_) => list(replicas),
            _ => Reply::Null,
        });
        assert_eq!(found, expected, "{flags} {replicas:?}");
    }
}

#[test]
fn servers_for_locks_are_healthy_only_if_each_grants_locks() {
    for (full_count, verdict) in [(0, HealthVerdict::Healthy), (1, Degraded), (2, Down)] {
        let server = |(index, address)| {
            let limit = if index < full_count { "used_memory:9 maxmemory:9 maxmemory_policy:volatile-lru" } else { "" };
            Node { is_seed: true, ..node(address, [(Question::Info, bulk(&info(&format!("{PRIMARY} {limit}"))))]) }
        };
        let servers = topology(["a:1", "b:1", "c:1"].into_iter().enumerate().map(server));
        assert_eq!(servers.health().verdict, verdict, "{full_count}");
    }
}

#[test]
fn without_any_sentinel_the_verdict_does_not_say_that_writes_work() {
    let masters = list(&["name m ip a port 1 flags master"]);
    let mut sentinel =
        node("s:1", [(Question::Info, bulk("redis_mode:sentinel")), (Question::SentinelMasters, masters)]);
    sentinel.state = State::Down { fault: crate::Fault::Refused, since: quorate_stdx::UnixMs(0) };
    let all = topology([node("a:1", [(Question::Info, bulk(PRIMARY))]), sentinel]);
    assert_eq!(all.experience(&all.health()), Some("Applications that ask the Sentinels find no primary"));
}
