//! Draws random requests from the syntax of the commands.

use quorate_stdx::Rng;

use super::comparison::Rule;
use super::syntax::{Argument, Syntax};
use super::values::{self, LETTERS};
use crate::drawing::one_of;

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Request {
    /// In small letters, with a space before the subcommand. For a script that only calls a command, it is that one.
    pub(super) command: String,
    pub(super) words: Vec<Vec<u8>>,
    pub(super) rule: Rule,
}

impl Request {
    fn new(command: &str, words: Vec<Vec<u8>>) -> Request {
        Request { command: command.to_owned(), rule: Rule::of(command, &words), words }
    }
}

/// An endless series of requests. The same seed gives the same one.
pub(super) struct Requests {
    rng: Rng,
    syntaxes: Vec<Syntax>,
    /// The request that must follow the last one.
    follower: Option<Request>,
}

impl Requests {
    pub(super) fn new(seed: u64, syntaxes: Vec<Syntax>) -> Requests {
        Requests { rng: Rng::new(seed), syntaxes, follower: None }
    }

    /// Begins a session. Returns the version of the protocol for it.
    pub(super) fn begin(&mut self) -> &'static str {
        self.follower = None;
        one_of(&mut self.rng, &["2", "3"])
    }

    /// Draws the next request. Transactions end after a few commands.
    pub(super) fn draw(&mut self, is_in_transaction: bool) -> Request {
        if let Some(follower) = self.follower.take() {
            return follower;
        }
        if is_in_transaction && self.rng.below(4) == 0 {
            return Request::new("exec", vec![b"EXEC".to_vec()]);
        }
        let mut left = self.rng.below(self.syntaxes.iter().map(|syntax| syntax.weight).sum());
        let is_it = |syntax: &&Syntax| {
            let is_it = left < syntax.weight;
            left = left.saturating_sub(syntax.weight);
            is_it
        };
        let syntax = self.syntaxes.iter().find(is_it).expect("the number is below the sum of all weights");
        let request = write(&mut self.rng, syntax);
        if is_answered_twice(&request) {
            return self.draw(is_in_transaction);
        }
        // The effect differs from server to server, so the key must go.
        let is_random = request.command == "spop" || request.command == "xadd" && request.rule == Rule::Type;
        if let Some(key) = request.words.get(1).filter(|_| is_random) {
            self.follower = Some(Request::new("del", vec![b"DEL".to_vec(), key.clone()]));
        }
        if syntax.is_data() { self.perhaps_in_script(request) } else { request }
    }

    /// Whether a request has a command or an option that only one reference has.
    pub(super) fn is_exclusive(&self, request: &Request) -> bool {
        let has = |own: &String| request.words.iter().any(|word| word == own.as_bytes());
        self.syntaxes.iter().any(|syntax| syntax.command == request.command && syntax.exclusive.iter().any(has))
    }

    /// Lets a script or a function send one request in twenty.
    fn perhaps_in_script(&mut self, request: Request) -> Request {
        let caller = match self.rng.below(60) {
            0 | 1 => ["EVAL", values::CALLER, "0"],
            2 => ["FCALL", "call", "0"],
            _ => return request,
        };
        let words = caller.iter().map(|word| word.as_bytes().to_vec()).chain(request.words).collect();
        Request { words, ..request }
    }
}

/// Whether it is a SET with GET and an invalid digest, to which Redis 8.8 sends both the old value and an error.
fn is_answered_twice(request: &Request) -> bool {
    let is_invalid = |pair: &[Vec<u8>]| pair[0].starts_with(b"IFD") && pair[1].len() != 16;
    request.command == "set"
        && request.words.iter().any(|word| word == b"GET")
        && request.words.windows(2).any(is_invalid)
}

fn write(rng: &mut Rng, syntax: &Syntax) -> Request {
    let words = syntax.command.split(' ').map(|word| word.to_uppercase().into_bytes()).collect();
    let repetitions = one_of(rng, &[1, 1, 2, 2, 3]);
    let mut writer = Writer { rng, syntax, repetitions, words, has_time: false };
    for argument in &syntax.arguments {
        writer.write(argument);
    }
    // The effects of other commands outlast the session, and some of them would change the server.
    if syntax.is_data() && !writer.has_time && writer.rng.below(25) == 0 {
        writer.damage();
    }
    Request::new(&syntax.command, writer.words)
}

/// Writes one request.
struct Writer<'w> {
    rng: &'w mut Rng,
    syntax: &'w Syntax,
    /// How often each repeated argument is written. Their numbers are equal, because each key has its weight or ID.
    repetitions: usize,
    words: Vec<Vec<u8>>,
    /// Whether an argument is a time.
    has_time: bool,
}

impl Writer<'_> {
    fn write(&mut self, argument: &Argument) {
        if argument.is_optional && self.rng.below(100) < 65 {
            return;
        }
        let repetitions = if argument.is_repeated { self.repetitions } else { 1 };
        for repetition in 0..repetitions {
            if let Some(token) = &argument.token
                && (repetition == 0 || argument.repeats_token)
            {
                self.words.push(token.clone().into_bytes());
            }
            match &*argument.kind {
                "pure-token" => {}
                "block" => {
                    for part in &argument.parts {
                        self.write(part);
                    }
                }
                "oneof" => {
                    let choice = self.rng.below(argument.parts.len() as u64) as usize;
                    if let Some(part) = argument.parts.get(choice) {
                        self.write(part);
                    }
                }
                _ => {
                    let value = self.value(argument);
                    self.words.push(value);
                }
            }
        }
    }

    fn value(&mut self, argument: &Argument) -> Vec<u8> {
        self.has_time |= values::TIMES.contains(&argument.name.as_str());
        match &*argument.name {
            _ if argument.kind == "key" => self.key(),
            "numkeys" | "numfields" | "numids" if self.rng.below(30) > 0 => self.repetitions.to_string().into_bytes(),
            "serialized-value" => one_of(self.rng, values::PAYLOADS).to_vec(),
            _ => {
                let values = values::of(self.syntax, argument);
                let from = if self.rng.below(25) == 0 { values.odd } else { values.usual };
                one_of(self.rng, from).as_bytes().to_vec()
            }
        }
    }

    /// Chooses a key that is meant for data of the command's group, or sometimes any.
    fn key(&mut self) -> Vec<u8> {
        let own = LETTERS.iter().find(|(group, _)| *group == self.syntax.group).filter(|_| self.rng.below(10) < 7);
        let (_, letter) = own.copied().unwrap_or_else(|| one_of(self.rng, LETTERS));
        format!("{letter}{}", one_of(self.rng, &[1, 2])).into_bytes()
    }

    /// Removes, adds or exchanges an argument.
    fn damage(&mut self) {
        let first = self.syntax.command.split(' ').count();
        let count = self.words.len() - first;
        let mut place = || first + self.rng.below(count as u64) as usize;
        let one = place();
        let other = place();
        match self.rng.below(3) {
            0 if count > 0 => drop(self.words.remove(one)),
            1 if count > 0 => self.words.swap(one, other),
            _ => self.words.insert(one, one_of(self.rng, &["", "0", "x", "NX", "COUNT"]).as_bytes().to_vec()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::differential::syntax::tests::samples;

    #[test]
    fn the_same_seed_gives_the_same_requests() {
        let draw = |seed| {
            let mut requests = Requests::new(seed, samples());
            (0..100).map(|_| requests.draw(false)).collect::<Vec<_>>()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1), draw(2));
    }

    #[test]
    fn most_requests_have_the_form_of_their_command() {
        let mut requests = Requests::new(7, samples());
        let is_good = |request: &Request| match &request.words[..] {
            [name, key, _, ..] => name == b"SADD" && values::is_key(key),
            _ => false,
        };
        let good = (0..1000).map(|_| requests.draw(false)).filter(is_good).count();
        assert!((700..1000).contains(&good), "{good}");
    }

    #[test]
    fn a_transaction_ends() {
        let mut requests = Requests::new(7, samples());
        assert!((0..100).any(|_| requests.draw(true).command == "exec"));
    }
}
