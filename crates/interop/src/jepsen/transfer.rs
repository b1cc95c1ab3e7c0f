//! Transfers between accounts on different shards, by WATCH or by a script. All balances always add up to 0.
//!
//! A transfer also reads lists and appends to them, so the checkers of the history see it like any other transaction.

use std::fmt;

use quorate_client::Reply;
use quorate_stdx::Rng;

use super::history::Step;
use crate::router::{text, words};

/// In a cluster, each hash tag belongs to another shard.
pub(super) const ACCOUNTS: [&str; 6] = ["{a}:0.", "{a}:1.", "{b}:0.", "{b}:1.", "{c}:0.", "{c}:1."];

/// Moves a unit, and then runs the commands in its arguments. It doesn't declare their keys.
const SCRIPT: &str = "redis.call('set', KEYS[1], (redis.call('get', KEYS[1]) or 0) - 1) \
    redis.call('set', KEYS[2], (redis.call('get', KEYS[2]) or 0) + 1) \
    local replies = {} \
    for at, line in ipairs(ARGV) do \
        local words = {} \
        for word in line:gmatch('%S+') do words[#words + 1] = word end \
        replies[at] = redis.call(unpack(words)) \
    end \
    return replies";

/// A mistake of the clients. It has the effect of a server that lacks the promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Mistake {
    /// Transfers don't watch the keys that they have read.
    NoWatch,
    /// The commands of a transaction are sent one by one.
    NoMulti,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Transfer {
    pub(super) accounts: [&'static str; 2],
    pub(super) is_script: bool,
}

impl Transfer {
    pub(super) fn draw(rng: &mut Rng) -> Transfer {
        let count = ACCOUNTS.len() as u64;
        let from = rng.below(count);
        let to = (from + 1 + rng.below(count - 1)) % count;
        Transfer { accounts: [from, to].map(|at| ACCOUNTS[at as usize]), is_script: rng.below(2) == 0 }
    }

    /// The request that makes the transfer by a script, together with these commands.
    pub(super) fn script(self, commands: &[Vec<String>]) -> Vec<String> {
        let head = ["EVAL", SCRIPT, "2", self.accounts[0], self.accounts[1]].map(str::to_owned);
        head.into_iter().chain(commands.iter().map(|words| words.join(" "))).collect()
    }

    /// The commands that make the transfer after the balances were read; `None` if these replies are no balances.
    pub(super) fn writes(self, balances: &[Reply]) -> Option<[Vec<String>; 2]> {
        let set = |at: usize, change| {
            Some(words(format!("SET {} {}", self.accounts[at], balance(balances.get(at)?)? + change)))
        };
        Some([set(0, -1)?, set(1, 1)?])
    }
}

/// With WATCH, a client reads before its MULTI. Returns the number of reads, which come first afterwards.
pub(super) fn put_reads_first(steps: &mut [Step]) -> usize {
    steps.sort_by_key(|step| matches!(step, Step::Append { .. }));
    steps.iter().filter(|step| matches!(step, Step::Read { .. })).count()
}

fn balance(reply: &Reply) -> Option<i64> {
    if *reply == Reply::Null { Some(0) } else { text(reply.clone())?.parse().ok() }
}

/// The reads of all balances.
#[derive(Debug, Clone, Copy, Default)]
pub struct Audits {
    pub count: usize,
    /// Those whose sum was not 0.
    pub wrong: usize,
    /// The transfers that were done, by WATCH and by scripts.
    pub transfers: [usize; 2],
}

impl Audits {
    /// Checks the reply to an MGET of all accounts.
    pub(super) fn check(&mut self, reply: &Reply) {
        if let Reply::Array(balances) = reply {
            self.count += 1;
            self.wrong += usize::from(balances.iter().map(balance).sum::<Option<i64>>() != Some(0));
        }
    }
}

impl fmt::Display for Audits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Audits { count, wrong, transfers: [watched, scripted] } = self;
        write!(f, "{watched} transfers by WATCH and {scripted} by scripts, {wrong} of {count} totals wrong")
    }
}
