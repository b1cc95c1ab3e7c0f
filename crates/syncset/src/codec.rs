//! Requests, replies and the saved state as text.
//!
//! A request is one line of words, so that it can travel as an argument of a command, and a reply is another. The saved
//! state is a small file:
//!
//! ```text
//! quorate-sync-set 2
//! data <shard or -> complete|lacking
//! source <term> <history> <offset>
//! left <shard>
//! vote <shard> <term> <candidate or -> <membership> [<promise>]
//! end
//! ```
//!
//! The first line names the version, and the last one shows that nothing is missing. A membership that may be absent
//! begins with `+` or is `-`. Version 1 has no `source`, no `left` and no promise. A mere witness still writes it.
//!
//! A voter of the first release refuses additional words. So a promise is named only if it is longer than [`PROMISE`], in
//! microseconds, and a provenance only if the request has asked for it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Write};
use std::time::Duration;

use quorate_stdx::{CopyEnd, Mono, Offset, ReplId};

use crate::membership::is_valid;
use crate::{
    Addr, Data, MEMBERS_MAX, Membership, MembershipNumber, PROMISE, PROMISE_MAX, Position, Provenance, Reply, Request,
    SHARDS_MAX, Saved, Source, Verdict, Vote,
};

const TITLE: &str = "quorate-sync-set";
const VERSION: u64 = 2;
/// Terms and versions are below this, so that a later one always exists.
const NUMBERS_END: u64 = 1 << 62;

/// The reason why a text can't be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unreadable {
    /// The text ends before this part.
    Ends(&'static str),
    /// This part has a wrong form.
    Wrong(&'static str),
    /// The file was written by a later release.
    Later { version: u64 },
}

impl Display for Unreadable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unreadable::Ends(part) => write!(f, "the text ends before the {part}"),
            Unreadable::Wrong(part) => write!(f, "invalid {part}"),
            Unreadable::Later { version } => {
                write!(
                    f,
                    "a later release has written version {version}, and this one reads version {VERSION}: upgrade it"
                )
            }
        }
    }
}

impl std::error::Error for Unreadable {}

type Result<T> = std::result::Result<T, Unreadable>;

impl Request {
    pub fn to_text(&self) -> String {
        let mut line = Line::default();
        match self {
            Request::Ask { shard } => line.word("ask").word(shard),
            Request::Compare { shard } => line.word("compare").word(shard),
            Request::Elect { shard, term, candidate, knows } => {
                line.word("elect").word(shard).word(term).word(candidate).word(knows.term).word(knows.version)
            }
            Request::Propose { membership, stamp, committed, promise } => {
                line.word("propose").membership(membership).word(stamp.0).position(committed).promise(*promise)
            }
            Request::Lease { shard, reader, stamp } => line.word("lease").word(shard).word(reader).word(stamp.0),
            Request::Resign { shard, term } => line.word("resign").word(shard).word(term),
        };
        line.0
    }

    /// # Errors
    /// The text is no request, or one of a later release.
    pub fn parse(text: &str) -> Result<Request> {
        let mut words = Words::of(text);
        let request = match words.next("request")? {
            "ask" => Request::Ask { shard: words.id("shard")? },
            "compare" => Request::Compare { shard: words.id("shard")? },
            "elect" => Request::Elect {
                shard: words.id("shard")?,
                term: words.bounded_number("term")?,
                candidate: words.id("candidate")?,
                knows: MembershipNumber {
                    term: words.bounded_number("known term")?,
                    version: words.bounded_number("known version")?,
                },
            },
            "propose" => Request::Propose {
                membership: words.membership()?,
                stamp: Mono(words.number("stamp")?),
                committed: words.position()?,
                promise: words.promise()?,
            },
            "lease" => Request::Lease {
                shard: words.id("shard")?,
                reader: words.id("reader")?,
                stamp: Mono(words.number("stamp")?),
            },
            "resign" => Request::Resign { shard: words.id("shard")?, term: words.bounded_number("term")? },
            _ => return Err(Unreadable::Wrong("request")),
        };
        words.end()?;
        Ok(request)
    }
}

impl Reply {
    pub fn to_text(&self) -> String {
        let mut line = Line::default();
        line.word(self.by).word(self.term);
        match &self.verdict {
            Verdict::Known { membership, data } => {
                line.word("known").maybe_membership(membership.as_ref());
                match data {
                    Some(data) => line.data(data),
                    None => line.word("-"),
                }
            }
            Verdict::Granted { after } => line.word("granted").word(after.as_micros()),
            Verdict::Accepted { stamp, stored, promise } => {
                line.word("accepted").word(stamp.0).word(stored.term).word(stored.version).promise(*promise)
            }
            Verdict::Leased { stamp, length, needs } => {
                line.word("leased").word(stamp.0).word(length.as_micros()).position(needs)
            }
            Verdict::Refused { membership } => line.word("refused").maybe_membership(membership.as_ref()),
        };
        line.0
    }

    /// # Errors
    /// The text is no reply, or one of a later release.
    pub fn parse(text: &str) -> Result<Reply> {
        let mut words = Words::of(text);
        let by = words.id("voter")?;
        let term = words.bounded_number("term")?;
        let verdict = match words.next("verdict")? {
            "known" => Verdict::Known { membership: words.maybe_membership()?, data: words.data()? },
            "granted" => Verdict::Granted { after: Duration::from_micros(words.number("time")?) },
            "accepted" => Verdict::Accepted {
                stamp: Mono(words.number("stamp")?),
                stored: MembershipNumber {
                    term: words.bounded_number("stored term")?,
                    version: words.bounded_number("stored version")?,
                },
                promise: words.promise()?,
            },
            "leased" => Verdict::Leased {
                stamp: Mono(words.number("stamp")?),
                length: Duration::from_micros(words.number("time")?),
                needs: words.position()?,
            },
            "refused" => Verdict::Refused { membership: words.maybe_membership()? },
            _ => return Err(Unreadable::Wrong("verdict")),
        };
        words.end()?;
        Ok(Reply { by, term, verdict })
    }
}

impl Saved {
    pub fn to_text(&self) -> String {
        let has_promise = self.votes.values().any(|vote| vote.promise.is_some());
        let needs_version_2 = has_promise || self.shard.is_some() || self.source.is_some() || self.left.is_some();
        let version = if needs_version_2 { VERSION } else { 1 };
        let mut text = format!("{TITLE} {version}\n");
        let mut write_line = |line: &mut Line| writeln!(text, "{}", line.0).expect("a string takes everything");
        write_line(Line::default().word("data").maybe_id(self.shard).word(completeness(self.is_complete)));
        if let Some(source) = &self.source {
            write_line(Line::default().word("source").word(source.term).position(&source.committed));
        }
        if let Some(shard) = self.left {
            write_line(Line::default().word("left").word(shard));
        }
        for (shard, vote) in &self.votes {
            let mut line = Line::default();
            line.word("vote")
                .word(shard)
                .word(vote.term)
                .maybe_id(vote.candidate)
                .maybe_membership(vote.membership.as_ref());
            write_line(line.promise(vote.promise.unwrap_or(PROMISE)));
        }
        text + "end\n"
    }

    /// # Errors
    /// The text is damaged, or a later release has written it.
    pub fn parse(text: &str) -> Result<Saved> {
        let mut lines = text.split_terminator('\n');
        let mut next_line = |part| lines.next().map(Words::of).ok_or(Unreadable::Ends(part));
        let mut title = next_line("title")?;
        if title.next("title")? != TITLE {
            return Err(Unreadable::Wrong("title"));
        }
        let version = title.number("version")?;
        if version > VERSION {
            return Err(Unreadable::Later { version });
        }
        title.end()?;
        let mut data = next_line("data")?;
        if data.next("data")? != "data" {
            return Err(Unreadable::Wrong("data"));
        }
        let mut saved = Saved { shard: data.maybe_id("shard")?, is_complete: data.is_complete()?, ..Saved::default() };
        data.end()?;
        loop {
            let mut line = next_line("end")?;
            match line.next("vote")? {
                "source" => {
                    saved.source = Some(Source { term: line.bounded_number("term")?, committed: line.position()? })
                }
                "left" => saved.left = Some(line.id("shard")?),
                "vote" if saved.votes.len() < SHARDS_MAX => {
                    let shard = line.id("shard")?;
                    let earlier_vote = saved.votes.insert(shard, line.vote()?);
                    if earlier_vote.is_some() {
                        return Err(Unreadable::Wrong("shard"));
                    }
                }
                "end" => {
                    line.end()?;
                    break;
                }
                _ => return Err(Unreadable::Wrong("vote")),
            }
            line.end()?;
        }
        match lines.next() {
            None => Ok(saved),
            Some(_) => Err(Unreadable::Wrong("end")),
        }
    }
}

fn completeness(is_complete: bool) -> &'static str {
    if is_complete { "complete" } else { "lacking" }
}

/// Words with a space between them.
#[derive(Default)]
struct Line(String);

impl Line {
    fn word(&mut self, word: impl Display) -> &mut Line {
        if !self.0.is_empty() {
            self.0.push(' ');
        }
        write!(self.0, "{word}").expect("a string takes everything");
        self
    }

    fn maybe_id(&mut self, id: Option<ReplId>) -> &mut Line {
        match id {
            Some(id) => self.word(id),
            None => self.word("-"),
        }
    }

    fn position(&mut self, at: &Position) -> &mut Line {
        self.word(at.history).word(at.end)
    }

    fn promise(&mut self, promise: Duration) -> &mut Line {
        if promise == PROMISE { self } else { self.word(promise.as_micros()) }
    }

    fn data(&mut self, data: &Data) -> &mut Line {
        self.word(completeness(data.is_complete)).word(data.history).word(data.end);
        match data.provenance {
            Some(provenance) => self.word(provenance.term).word(provenance.committed),
            None => self,
        }
    }

    fn maybe_membership(&mut self, membership: Option<&Membership>) -> &mut Line {
        match membership {
            Some(membership) => self.word("+").membership(membership),
            None => self.word("-"),
        }
    }

    fn membership(&mut self, membership: &Membership) -> &mut Line {
        self.word(membership.shard).word(membership.term).word(membership.version).word(membership.leader);
        self.word(membership.sync.len());
        for id in &membership.sync {
            self.word(id);
        }
        self.word(membership.voters.len());
        for (id, addr) in &membership.voters {
            self.word(id).word(&addr.host).word(addr.port);
        }
        self
    }
}

struct Words<'a>(std::str::Split<'a, char>);

impl<'a> Words<'a> {
    fn of(text: &'a str) -> Words<'a> {
        Words(text.split(' '))
    }

    fn next(&mut self, part: &'static str) -> Result<&'a str> {
        self.0.next().filter(|word| !word.is_empty()).ok_or(Unreadable::Ends(part))
    }

    fn end(&mut self) -> Result<()> {
        match self.0.next() {
            None => Ok(()),
            Some(_) => Err(Unreadable::Wrong("end of the line")),
        }
    }

    fn has_more(&self) -> bool {
        self.0.clone().next().is_some()
    }

    /// The last word of a line, if it has one more.
    fn promise(&mut self) -> Result<Duration> {
        if !self.has_more() {
            return Ok(PROMISE);
        }
        let promise = Duration::from_micros(self.number("promise")?);
        if (PROMISE..=PROMISE_MAX).contains(&promise) { Ok(promise) } else { Err(Unreadable::Wrong("promise")) }
    }

    fn vote(&mut self) -> Result<Vote> {
        let term = self.bounded_number("term")?;
        let candidate = self.maybe_id("candidate")?;
        let membership = self.maybe_membership()?;
        let promise = self.promise()?;
        Ok(Vote { term, candidate, membership, promise: (promise > PROMISE).then_some(promise) })
    }

    fn number(&mut self, part: &'static str) -> Result<u64> {
        self.next(part)?.parse().map_err(|_| Unreadable::Wrong(part))
    }

    /// A term or a version.
    fn bounded_number(&mut self, part: &'static str) -> Result<u64> {
        let number = self.number(part)?;
        if number < NUMBERS_END { Ok(number) } else { Err(Unreadable::Wrong(part)) }
    }

    fn id(&mut self, part: &'static str) -> Result<ReplId> {
        ReplId::parse(self.next(part)?.as_bytes()).ok_or(Unreadable::Wrong(part))
    }

    fn maybe_id(&mut self, part: &'static str) -> Result<Option<ReplId>> {
        match self.next(part)? {
            "-" => Ok(None),
            id => ReplId::parse(id.as_bytes()).map(Some).ok_or(Unreadable::Wrong(part)),
        }
    }

    fn position(&mut self) -> Result<Position> {
        Ok(Position { history: self.id("history")?, end: Offset(self.number("offset")?) })
    }

    fn is_complete(&mut self) -> Result<bool> {
        match self.next("completeness")? {
            "complete" => Ok(true),
            "lacking" => Ok(false),
            _ => Err(Unreadable::Wrong("completeness")),
        }
    }

    fn data(&mut self) -> Result<Option<Data>> {
        let is_complete = match self.next("data")? {
            "-" => return Ok(None),
            "complete" => true,
            "lacking" => false,
            _ => return Err(Unreadable::Wrong("data")),
        };
        let at = self.position()?;
        let mut provenance = None;
        if self.has_more() {
            let term = self.bounded_number("term")?;
            let committed = CopyEnd::new(self.number("offset")?);
            provenance = Some(Provenance { term, committed });
        }
        Ok(Some(Data { history: at.history, end: at.end.into(), is_complete, provenance }))
    }

    /// The number of members or voters.
    fn count(&mut self) -> Result<usize> {
        let count = self.number("number of members")?;
        match usize::try_from(count) {
            Ok(count) if count <= MEMBERS_MAX => Ok(count),
            _ => Err(Unreadable::Wrong("number of members")),
        }
    }

    fn membership(&mut self) -> Result<Membership> {
        let shard = self.id("shard")?;
        let term = self.bounded_number("term")?;
        let version = self.bounded_number("version")?;
        let leader = self.id("leader")?;
        let mut sync = BTreeSet::new();
        let member_count = self.count()?;
        for _ in 0..member_count {
            let is_new = sync.insert(self.id("member")?);
            if !is_new {
                return Err(Unreadable::Wrong("member"));
            }
        }
        let mut voters = BTreeMap::new();
        let voter_count = self.count()?;
        for _ in 0..voter_count {
            let id = self.id("voter")?;
            let earlier_addr = voters.insert(id, self.addr()?);
            if earlier_addr.is_some() {
                return Err(Unreadable::Wrong("voter"));
            }
        }
        Ok(Membership { shard, term, version, leader, sync, voters })
    }

    fn maybe_membership(&mut self) -> Result<Option<Membership>> {
        match self.next("membership")? {
            "-" => Ok(None),
            "+" => self.membership().map(Some),
            _ => Err(Unreadable::Wrong("membership")),
        }
    }

    fn addr(&mut self) -> Result<Addr> {
        let host = self.next("host")?.to_owned();
        let port = self.next("port")?.parse().map_err(|_| Unreadable::Wrong("port"))?;
        let addr = Addr { host, port };
        if is_valid(&addr) { Ok(addr) } else { Err(Unreadable::Wrong("host")) }
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    /// Draws random values.
    struct Dice(Rng);

    impl Dice {
        fn below(&mut self, bound: u64) -> u64 {
            self.0.below(bound)
        }

        fn id(&mut self) -> ReplId {
            ReplId::random(&mut self.0)
        }

        fn maybe<T>(&mut self, draw: impl FnOnce(&mut Dice) -> T) -> Option<T> {
            (self.below(3) > 0).then(|| draw(self))
        }

        fn addr(&mut self) -> Addr {
            let host = ["::1", "10.0.0.7", "replica-0.example", "été", "+", "-"][self.below(6) as usize];
            Addr { host: host.repeat(1 + self.below(3) as usize), port: self.below(1 << 16) as u16 }
        }

        fn membership(&mut self) -> Membership {
            let members = self.below(9);
            let voters = self.below(9);
            Membership {
                shard: self.id(),
                term: self.below(NUMBERS_END),
                version: self.below(9),
                leader: self.id(),
                sync: (0..members).map(|_| self.id()).collect(),
                voters: (0..voters).map(|_| (self.id(), self.addr())).collect(),
            }
        }

        fn position(&mut self) -> Position {
            Position { history: self.id(), end: Offset(self.0.next_u64()) }
        }

        fn long_promise(&mut self) -> Duration {
            PROMISE + Duration::from_millis(1 + self.below(2000))
        }

        fn promise(&mut self) -> Duration {
            self.maybe(Dice::long_promise).unwrap_or(PROMISE)
        }

        fn data(&mut self) -> Data {
            let provenance =
                self.maybe(|dice| Provenance { term: dice.below(9), committed: dice.position().end.into() });
            Data {
                history: self.id(),
                end: CopyEnd::new(self.0.next_u64()),
                is_complete: self.below(2) == 0,
                provenance,
            }
        }

        fn request(&mut self) -> Request {
            let shard = self.id();
            let term = self.below(NUMBERS_END);
            match self.below(5) {
                0 => Request::Ask { shard },
                3 => Request::Compare { shard },
                1 => Request::Elect {
                    shard,
                    term,
                    candidate: self.id(),
                    knows: MembershipNumber { term: self.below(9), version: self.below(9) },
                },
                2 if self.below(2) == 0 => Request::Lease { shard, reader: self.id(), stamp: Mono(self.0.next_u64()) },
                2 => Request::Resign { shard, term },
                _ => {
                    let stamp = Mono(self.0.next_u64());
                    let promise = self.promise();
                    Request::Propose { membership: self.membership(), stamp, committed: self.position(), promise }
                }
            }
        }

        fn reply(&mut self) -> Reply {
            let verdict = match self.below(5) {
                4 => Verdict::Leased { stamp: Mono(self.0.next_u64()), length: self.promise(), needs: self.position() },
                0 => Verdict::Granted { after: Duration::from_micros(self.below(1 << 40)) },
                1 => Verdict::Accepted {
                    stamp: Mono(self.0.next_u64()),
                    stored: MembershipNumber { term: self.below(9), version: self.below(9) },
                    promise: self.promise(),
                },
                2 => Verdict::Refused { membership: self.maybe(Dice::membership) },
                _ => Verdict::Known { membership: self.maybe(Dice::membership), data: self.maybe(Dice::data) },
            };
            Reply { by: self.id(), term: self.below(NUMBERS_END), verdict }
        }

        fn saved(&mut self) -> Saved {
            let votes = self.below(4);
            let vote = |dice: &mut Dice| Vote {
                term: dice.below(NUMBERS_END),
                candidate: dice.maybe(Dice::id),
                membership: dice.maybe(Dice::membership),
                promise: dice.maybe(Dice::long_promise),
            };
            Saved {
                votes: (0..votes).map(|_| (self.id(), vote(self))).collect(),
                shard: self.maybe(Dice::id),
                is_complete: self.below(2) == 0,
                source: self.maybe(|dice| Source { term: dice.below(9), committed: dice.position() }),
                left: self.maybe(Dice::id),
            }
        }

        /// A text with a small damage.
        fn damage(&mut self, text: &str) -> String {
            let mut letters: Vec<char> = text.chars().collect();
            let at = self.below(letters.len() as u64) as usize;
            match self.below(4) {
                0 => letters.truncate(at),
                1 => _ = letters.remove(at),
                2 => letters[at] = [' ', '\n', '-', '+', '9', 'é'][self.below(6) as usize],
                _ => letters.insert(at, [' ', '\n', '-', '+', '9', 'é'][self.below(6) as usize]),
            }
            letters.into_iter().collect()
        }
    }

    #[test]
    fn everything_survives_the_way_through_text() {
        for seed in 0..3000 {
            let mut dice = Dice(Rng::new(seed));
            let request = dice.request();
            let reply = dice.reply();
            let saved = dice.saved();
            assert_eq!(Request::parse(&request.to_text()), Ok(request), "seed {seed}");
            assert_eq!(Reply::parse(&reply.to_text()), Ok(reply), "seed {seed}");
            assert_eq!(Saved::parse(&saved.to_text()), Ok(saved), "seed {seed}");
        }
    }

    /// A damaged text is either refused, or it is the text of another value.
    #[test]
    fn damaged_texts_cause_no_panic() {
        let mut refused = 0;
        for seed in 0..10_000 {
            let mut dice = Dice(Rng::new(seed));
            let request = dice.request().to_text();
            let reply = dice.reply().to_text();
            let saved = dice.saved().to_text();
            let request = dice.damage(&request);
            let reply = dice.damage(&reply);
            let saved = dice.damage(&saved);
            refused += u32::from(Request::parse(&request).is_err());
            refused += u32::from(Reply::parse(&reply).is_err());
            refused += u32::from(Saved::parse(&saved).is_err());
        }
        assert!(refused > 15_000, "only {refused} of 30,000 damaged texts were refused");
    }

    #[test]
    fn a_file_that_was_cut_off_is_refused() {
        let text = Dice(Rng::new(3)).saved().to_text();
        for end in 0..text.len() - 1 {
            assert!(text.get(..end).is_none_or(|cut| Saved::parse(cut).is_err()), "{end} of {} bytes", text.len());
        }
    }

    #[test]
    fn later_versions_are_refused_with_the_remedy() {
        let later = Saved::parse("quorate-sync-set 3\nanything\n").unwrap_err();
        assert_eq!(later, Unreadable::Later { version: 3 });
        assert!(later.to_string().contains("upgrade"), "{later}");
        assert_eq!(Request::parse("merge 1"), Err(Unreadable::Wrong("request")));
    }

    #[test]
    fn the_texts_of_the_first_release_stay_as_they_are() {
        let [a, b] = ["a", "b"].map(|digit| digit.repeat(40));
        let membership = format!("{a} 1 2 {b} 1 {b} 1 {b} host 7");
        let file = format!("quorate-sync-set 1\ndata - lacking\nvote {a} 1 {b} + {membership}\nend\n");
        assert_eq!(Saved::parse(&file).unwrap().to_text(), file);
        let proposal = format!("propose {membership} 5 {a} 9");
        for (request, basic) in [(format!("{proposal} 700000"), proposal), (format!("compare {a}"), format!("ask {a}"))]
        {
            assert_eq!(Request::parse(&request).unwrap().basic().to_text(), basic);
        }
    }

    #[test]
    fn sizes_have_limits() {
        let endless = format!("{} 1 accepted 1 1 1 {}", ReplId::NONE, u64::MAX);
        assert_eq!(Reply::parse(&endless), Err(Unreadable::Wrong("promise")));
        let mut membership = Dice(Rng::new(1)).membership();
        let mut dice = Dice(Rng::new(2));
        membership.voters = (0..=MEMBERS_MAX).map(|_| (dice.id(), dice.addr())).collect();
        let reply = |membership| Reply { by: ReplId::NONE, term: 1, verdict: Verdict::Refused { membership } };
        let text = reply(Some(membership.clone())).to_text();
        assert_eq!(Reply::parse(&text), Err(Unreadable::Wrong("number of members")));
        membership.voters = [(dice.id(), Addr { host: "h".repeat(256), port: 1 })].into();
        assert_eq!(Reply::parse(&reply(Some(membership)).to_text()), Err(Unreadable::Wrong("host")));
    }
}
