//! Sends drawn requests to a reference, and compares its data with those of a replica of Quorate.
//!
//! A second replica is of the reference's own make. What does not arrive there either, such as the time at which a
//! consumer was seen, is not compared.

use quorate_client::{Client, Reply};

use super::comparison::Rule;
use super::report::{line, shown};
use super::requests::{Request, Requests};
use super::values::LETTERS;
use super::{OPTIONS, clean, syntax};
use crate::router::{pipeline, words};
use crate::{Make, Server, Talk, await_that};

/// Requests between two comparisons.
const ROUND: usize = 100;
/// Comparisons before the data are deleted.
const ROUNDS: usize = 5;

/// The requests that read the whole of a key (`@`), whatever its type.
pub(super) const READS: &[(&str, Rule)] = &[
    ("TYPE @", Rule::Exact),
    ("PEXPIRETIME @", Rule::Exact),
    ("GET @", Rule::Exact),
    ("LRANGE @ 0 -1", Rule::Exact),
    ("SMEMBERS @", Rule::AnyOrder),
    ("ZRANGE @ 0 -1 WITHSCORES", Rule::Exact),
    ("HGETALL @", Rule::Pairs),
    ("HPEXPIRETIME @ FIELDS 6 a b c d 1 hello", Rule::Exact),
    ("XRANGE @ - +", Rule::Exact),
    ("XINFO GROUPS @", Rule::Exact),
    ("XPENDING @ readers - + 100", Rule::Clocks),
    ("XPENDING @ watchers - + 100", Rule::Clocks),
];

/// Sends this number of requests to a server of this make. Returns `None` if that is not installed.
///
/// # Panics
/// If the replica of Quorate differs, or needs a second full sync.
pub fn compare_replicas(make: Make, count: usize, seed: u64) -> Option<()> {
    let [primary, theirs] = Server::pair(make, OPTIONS)?;
    let ours = Server::start(&[OPTIONS, &["--replicaof", "127.0.0.1", &primary.port().to_string()]].concat());
    let servers = [primary, theirs, ours];
    let mut clients = servers.each_ref().map(Server::connect);
    // Without another reference, all commands have the same weight.
    let syntaxes = syntax::of_data(&servers[0], &servers[0], &servers[2]);
    let mut requests = Requests::new(seed, syntaxes);
    let mut past = Vec::new();
    for round in 0..count / ROUND {
        if round % ROUNDS == 0 {
            clean(&mut clients[0]);
            past.clear();
        }
        for request in std::iter::repeat_with(|| requests.draw(false)).take(ROUND) {
            if !matches!(clients[0].call(&request.words).expect("the primary answers"), Reply::Error(_)) {
                past.push(request);
            }
        }
        await_that("the replicas have all writes", || {
            let info = clients[2].ask("INFO replication");
            assert!(!info.contains("master_link_error"), "{info}");
            clients[0].ask("WAIT 2 100") == "2"
        });
        for key in LETTERS.iter().flat_map(|(_, letter)| [format!("{letter}1"), format!("{letter}2")]) {
            compare_key(&mut clients, &key, &past);
        }
    }
    assert!(clients[0].ask("INFO stats").contains("sync_full:2\r"), "{}", servers[2].log());
    Some(())
}

/// A group's lag is not replicated, but computed. Quorate does that as Redis 8 does, unlike Redis 7 and Valkey.
fn without_lag(read: &str, reply: &Reply) -> Reply {
    let group = |group: &Reply| {
        let fields = group.items().chunks(2).filter(|field| field[0] != Reply::Bulk(b"lag".to_vec()));
        Reply::Array(fields.flatten().cloned().collect())
    };
    match reply {
        Reply::Array(groups) if read == "XINFO GROUPS @" => Reply::Array(groups.iter().map(group).collect()),
        _ => reply.clone(),
    }
}

fn compare_key(clients: &mut [Client; 3], key: &str, past: &[Request]) {
    let reads = Vec::from_iter(READS.iter().map(|(read, _)| words(read.replace('@', key))));
    let replies = clients.each_mut().map(|client| pipeline(client, &reads).expect("the server answers"));
    // Redis 8 lowers a group's count of read entries to the number of added ones. Redis 7 and Valkey don't.
    let sets_count = |request: &Request| request.words.iter().any(|word| word.starts_with(b"ENTRIES"));
    let is_related = |request: &&Request| request.words.iter().any(|word| word == key.as_bytes());
    let is_counted = !past.iter().filter(is_related).any(sets_count);
    for (index, (read, rule)) in READS.iter().enumerate() {
        if !is_counted && *read == "XINFO GROUPS @" {
            continue;
        }
        let [primary, theirs, ours] = &replies.each_ref().map(|replies| without_lag(read, &replies[index]));
        if matches!(primary, Reply::Error(_)) || !rule.are_alike(primary, theirs) || rule.are_alike(primary, ours) {
            continue;
        }
        let lines: Vec<String> = past.iter().filter(is_related).map(line).collect();
        panic!("{}\n{read} of {key}:\nprimary: {}\nQuorate: {}", lines.join("\n"), shown(primary), shown(ours));
    }
}
