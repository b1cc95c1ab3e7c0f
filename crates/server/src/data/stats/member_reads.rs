//! The reads that a member has answered for its primary. It reports them with its acknowledgements, so the primary's INFO counts all.

use std::fmt::Write as _;

use crate::data::table::{Command, table};

/// Begins the report, which travels as a capability: primaries ignore those that they don't know.
const PREFIX: &str = "reads=";

#[derive(Default)]
pub struct MemberReads {
    pub hits: i64,
    pub misses: i64,
    pub commands: Vec<Calls>,
}

pub struct Calls {
    pub command: &'static Command,
    pub count: i64,
    pub nanos: i64,
}

impl MemberReads {
    #[inline]
    pub fn add(&mut self, calls: Calls) {
        match self.commands.iter_mut().find(|known| known.command.index == calls.command.index) {
            Some(known) => {
                known.count += calls.count;
                known.nanos += calls.nanos;
            }
            None => self.commands.push(calls),
        }
    }

    pub fn merge(&mut self, other: MemberReads) {
        self.hits += other.hits;
        self.misses += other.misses;
        for calls in other.commands {
            self.add(calls);
        }
    }

    pub fn to_text(&self) -> String {
        let mut text = format!("{PREFIX}{},{}", self.hits, self.misses);
        for Calls { command, count, nanos } in &self.commands {
            write!(text, ",{},{count},{nanos}", command.spec.name).expect("a string takes everything");
        }
        text
    }

    /// `None` if the word is no report.
    pub fn parse(word: &[u8]) -> Option<MemberReads> {
        let mut parts = std::str::from_utf8(word.strip_prefix(PREFIX.as_bytes())?).ok()?.split(',');
        // A report covers a moment, and its numbers must not let a sum overflow.
        let number = |part: Option<&str>| part?.parse::<i64>().ok().filter(|number| (0..1 << 36).contains(number));
        let hits = number(parts.next())?;
        let misses = number(parts.next())?;
        let mut reads = MemberReads { hits, misses, commands: Vec::new() };
        while let Some(name) = parts.next() {
            let count = number(parts.next())?;
            let nanos = number(parts.next())?;
            if let Some(command) = table().find(name.as_bytes()) {
                reads.add(Calls { command, count, nanos });
            }
        }
        Some(reads)
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::{Rng, seeds};

    use super::*;

    #[test]
    fn a_report_is_read_as_written_and_a_damaged_one_causes_no_panic() {
        for seed in seeds(200) {
            let mut dice = Rng::new(seed);
            let [hits, misses, count, nanos] = [(); 4].map(|()| dice.below(1 << 36));
            let text = format!("reads={hits},{misses},get,{count},{nanos},hget,1,2");
            assert_eq!(MemberReads::parse(text.as_bytes()).unwrap().to_text(), text);
            let mut damaged = text.into_bytes();
            let at = dice.below(damaged.len() as u64) as usize;
            damaged[at] = dice.below(256) as u8;
            MemberReads::parse(&damaged);
            MemberReads::parse(&damaged[..at]);
        }
        assert!(MemberReads::parse(b"reads=1,-1").is_none());
    }
}
