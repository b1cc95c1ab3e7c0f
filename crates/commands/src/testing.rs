//! A bench for tests of commands: a keyspace, a clock that only the test moves, and replies as readable text.
//!
//! Commands run as on the server: on a view of the slots that their specification declares. So a test fails if a
//! command uses a key that is not declared.

use std::cell::RefCell;
use std::sync::Arc;

use quorate_keyspace::{AccessPolicy, Db, Expiry, KeyView, Keyspace, Lazy, Member, Scope, SlotSet};
use quorate_resp::{Protocol, Reply, ReplyWriter, parse_reply, split_words};
use quorate_stdx::{Rng, UnixMs};

use crate::{Args, Block, Class, Effects, Events, Exec, Origin, Run, Settings, Spec, TABLE};

pub(crate) const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

pub(crate) struct Bench {
    member: RefCell<Member>,
    /// In milliseconds since 1970.
    pub(crate) now: i64,
    pub(crate) db: Db,
    pub(crate) protocol: Protocol,
    pub(crate) settings: Settings,
    pub(crate) origin: Origin,
    pub(crate) lazy: Lazy,
    seed: u64,
    last: Done,
}

impl Bench {
    pub(crate) fn new() -> Bench {
        Bench {
            member: RefCell::new(Arc::new(Keyspace::new(16)).join()),
            now: 1_000_000,
            db: Db(0),
            protocol: Protocol::Resp2,
            settings: Settings::default(),
            origin: Origin::Client,
            lazy: Lazy::default(),
            seed: 1,
            last: Done::default(),
        }
    }

    /// A bench on which no command blocks.
    pub(crate) fn in_transaction(protocol: Protocol) -> Bench {
        Bench { protocol, origin: Origin::Transaction, ..Bench::new() }
    }

    /// Runs a line and returns its reply as text: `nil` for null, arrays in brackets. A command that blocks gives its
    /// keys and timeout in parentheses.
    pub(crate) fn run(&mut self, line: &str) -> String {
        let words = split_words(line.as_bytes()).expect("a line's quotes are balanced");
        let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
        render(&self.reply(&words))
    }

    fn scope(&mut self) -> Scope {
        self.seed += 1;
        Scope {
            now: UnixMs(self.now),
            expiry: Expiry::Remove,
            access: AccessPolicy::Lru,
            no_touch: false,
            lazy: self.lazy,
            reports_new: false,
            broadcasts: false,
            acting: 0.into(),
            rng: RefCell::new(Rng::new(self.seed)),
        }
    }

    /// Calls `work` with one view of all keys, and a function that runs a line on it with its inverses. That function
    /// returns the length of the line's effects.
    pub(crate) fn with_view<R>(
        &mut self,
        work: impl FnOnce(&mut KeyView<'_>, &dyn Fn(&mut KeyView<'_>, &str) -> usize) -> R,
    ) -> R {
        let scope = self.scope();
        let run = |view: &mut KeyView<'_>, line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let args = Args::new(&words);
            let spec = lookup(args);
            crate::add_inverses(view, self.db, spec, args, &self.settings.limits);
            let done = self.execute(spec, args, view);
            view.end_inverses();
            done.propagated.len()
        };
        self.member.borrow_mut().exclusively(|exclusive| work(&mut exclusive.view(&scope), &run))
    }

    /// Runs a request and returns its reply.
    pub(crate) fn reply(&mut self, words: &[&[u8]]) -> Reply {
        let out = self.wire_reply(words);
        let (reply, len) = parse_reply(&out).expect("a reply").expect("a whole reply");
        assert_eq!(len, out.len(), "{} answers more than once", words[0].escape_ascii());
        reply
    }

    /// The same in RESP.
    pub(crate) fn wire_reply(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let args = Args::new(words);
        let spec = lookup(args);
        assert!(spec.arity.accepts(args.len()), "wrong number of arguments for {}", spec.name);
        let scope = self.scope();
        let mut member = self.member.borrow_mut();
        self.last = if spec.needs_exclusive(args) {
            member.exclusively(|exclusive| self.execute(spec, args, &mut exclusive.view(&scope)))
        } else {
            let slots = SlotSet::of_keys(spec.keys_of(args));
            member.enter();
            let done = self.execute(spec, args, &mut member.view(slots, &scope));
            member.leave();
            done
        };
        self.last.out.clone()
    }

    /// Runs a line and compares its reply with `expected`. With `~` in front, the order doesn't matter.
    #[track_caller]
    pub(crate) fn check(&mut self, line: &str, expected: &str) -> &mut Bench {
        let reply = self.run(line);
        match expected.strip_prefix('~') {
            Some(expected) => {
                let sort = |text: &str| {
                    let inner = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
                    let mut words: Vec<String> = inner.split_whitespace().map(str::to_owned).collect();
                    words.sort_unstable();
                    words
                };
                assert_eq!(sort(&reply), sort(expected), "{line}");
            }
            None => assert_eq!(reply, expected, "{line}"),
        }
        self
    }

    /// Compares the requests that the last line propagates with `expected`, which separates them by `; `.
    #[track_caller]
    pub(crate) fn propagates(&mut self, expected: &str) -> &mut Bench {
        assert_eq!(self.last.propagated, expected);
        self
    }

    /// Compares the events of the last line with `expected`, which has `name key`, separated by `; `.
    #[track_caller]
    pub(crate) fn notifies(&mut self, expected: &str) -> &mut Bench {
        assert_eq!(self.last.events, expected);
        self
    }

    /// Runs `command cursor options` until the cursor is 0 again. Returns the words of all pages, and the number of pages.
    pub(crate) fn scan(&mut self, command: &str, options: &str) -> (Vec<String>, usize) {
        let mut cursor = "0".to_owned();
        let mut words = Vec::new();
        let mut pages = 0;
        while pages == 0 || cursor != "0" {
            let reply = self.run(&format!("{command} {cursor} {options}"));
            let (next, page) = reply[1..reply.len() - 2].split_once(" [").expect("two elements");
            words.extend(page.split_whitespace().map(str::to_owned));
            cursor = next.to_owned();
            pages += 1;
        }
        (words, pages)
    }

    /// Runs lines of the form `request => reply`, and compares the replies.
    #[track_caller]
    pub(crate) fn script(&mut self, lines: &str) -> &mut Bench {
        for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (request, expected) = line.split_once(" => ").expect("a line has a request and a reply");
            self.check(request, expected);
        }
        self
    }
}

pub(crate) fn lookup(args: Args<'_>) -> &'static Spec {
    let name = String::from_utf8_lossy(args.at(0)).to_lowercase();
    let spec = TABLE.iter().find(|spec| spec.name == name).unwrap_or_else(|| panic!("no command {name}"));
    match (spec.run, args.get(1)) {
        (Run::Container, Some(sub)) => spec.subcommand(sub).expect("a subcommand"),
        _ => spec,
    }
}

/// The reply, the propagated requests and the events of a command.
#[derive(Default)]
struct Done {
    out: Vec<u8>,
    propagated: String,
    events: String,
}

impl Bench {
    fn execute(&self, spec: &Spec, args: Args<'_>, view: &mut KeyView<'_>) -> Done {
        let mut out = Vec::new();
        let mut effects = Effects::default();
        let mut events = Events::default();
        // Leaves out the event `new`. The view reports it, and only if the scope asks for it.
        events.mask = Class(!Class::NEW.0);
        let mut exec = Exec {
            lent: None,
            now: view.scope().now,
            db: self.db,
            keys: view,
            reply: ReplyWriter::new(&mut out, self.protocol),
            effects: &mut effects,
            events: &mut events,
            settings: &self.settings,
            origin: self.origin,
            block: None,
        };
        let Run::Data(run) = spec.run else { panic!("{} is no data command", spec.name) };
        if let Err(error) = exec.pass_quarantine(spec, args).and_then(|()| run(&mut exec, args)) {
            out.clear();
            ReplyWriter::new(&mut out, self.protocol).error(&error.wire());
        } else if let Some(block) = exec.block.take() {
            assert!(out.is_empty(), "a waiting client has no reply yet");
            ReplyWriter::new(&mut out, self.protocol).simple(&describe(&block));
        }
        let propagated = if effects.is_verbatim() {
            join(args.words().iter().copied())
        } else {
            let requests = effects.recorded().map(|(_, wire)| match parse_reply(wire) {
                Ok(Some((Reply::Array(words), _))) => render_all(&words),
                other => panic!("{other:?} is no request"),
            });
            requests.collect::<Vec<_>>().join("; ")
        };
        let events: Vec<_> = events
            .take()
            .into_iter()
            .map(|event| format!("{} {}", event.name, String::from_utf8_lossy(&event.key)))
            .collect();
        Done { out, propagated, events: events.join("; ") }
    }
}

/// The keys, the timeout and the request of a blocked command as text.
fn describe(block: &Block) -> String {
    let until = block.timeout.until.map(|at| format!(" until {}", at.0)).unwrap_or_default();
    let again = block.again.iter().map(|words| format!(", again as {}", join(words.iter().map(Vec::as_slice))));
    let again: String = again.collect();
    format!("(waits for {}{until}{again})", join(block.keys.iter().map(|key| &**key)))
}

fn join<'w>(words: impl Iterator<Item = &'w [u8]>) -> String {
    words.map(|word| String::from_utf8_lossy(word).into_owned()).collect::<Vec<_>>().join(" ")
}

fn render_all(replies: &[Reply]) -> String {
    replies.iter().map(render).collect::<Vec<_>>().join(" ")
}

fn render(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) | Reply::Error(text) | Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Int(value) => value.to_string(),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) | Reply::Push(items) => format!("[{}]", render_all(items)),
        Reply::Map(pairs) => {
            let pairs: Vec<_> =
                pairs.iter().map(|(key, value)| format!("{}: {}", render(key), render(value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        other => format!("{other:?}"),
    }
}
