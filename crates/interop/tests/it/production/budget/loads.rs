//! The clients of each kind of work, and the judgement of their replies.

use std::io;
use std::net::SocketAddr;

use quorate_interop::{Traffic, assert_in_time, side_by_side};

use super::application::{Application, Heard};
use super::story::{Form, Pace, Work};

/// The length of the small values of a large request or reply, in bytes.
const PIECE_BYTES: usize = 10_000;
const READ_SCRIPT: &str = "return(redis.call('GET',KEYS[1]))";
const WRITE_SCRIPT: &str = "redis.call('SET',KEYS[1],ARGV[1])return(redis.call('INCR',KEYS[2]))";
const TOO_MANY_BYTES: usize = 50_000_000;

/// The key of each small value. The two tags have slots in both halves.
fn piece_keys(form: Form, bytes: usize) -> Vec<&'static str> {
    let key = |index| match form {
        Form::Spread | Form::SpreadPipeline if index % 2 == 1 => "{b}piece",
        Form::Skewed if index == 0 => "{b}piece",
        _ => "{a}piece",
    };
    (0..bytes / PIECE_BYTES).map(key).collect()
}

/// The clients of one load, from their logins to their last replies.
pub(super) struct Clients {
    pub(super) work: Work,
    pub(super) address: SocketAddr,
    pub(super) password: String,
    /// No other load of the story has the same.
    pub(super) name: String,
    /// The store may have no room for further keys.
    pub(super) is_full: bool,
    /// A step is a client that has got its replies.
    pub(super) progress: Traffic,
}

impl Clients {
    fn log_in(&self, count: usize) -> Vec<Application> {
        let mut applications = Vec::new();
        for _ in 0..count {
            let mut application = Application::connect(self.address, &self.password);
            application.flush().unwrap();
            applications.push(application);
        }
        for application in &mut applications {
            self.require(application.hear());
        }
        applications
    }

    fn log_in_one(&self) -> Application {
        self.log_in(1).remove(0)
    }

    /// Returns `None` if the request was refused with good reason.
    #[track_caller]
    fn judge(&self, heard: io::Result<Heard>) -> Option<Heard> {
        let heard = heard.unwrap_or_else(|error| panic!("a client of {:?} is closed: {error}", self.work));
        let Some(error) = &heard.error else { return Some(heard) };
        // On a busy machine, a host may really be silent for that long.
        assert_in_time!(!error.starts_with("LOADING"), "a client of {:?} has got {error}", self.work);
        assert!(self.is_full && error.contains("OOM"), "a client of {:?} has got {error}", self.work);
        None
    }

    #[track_caller]
    fn require(&self, heard: io::Result<Heard>) -> Heard {
        self.judge(heard).expect("the store has room for it")
    }

    /// Stores the values that the load reads. It comes before the store is filled.
    pub(super) fn store_values(&self) {
        let mut application = self.log_in_one();
        for key in ["{a}piece", "{b}piece"] {
            application.send(&format!("SET {key} ?"), PIECE_BYTES);
        }
        let set_page = format!("SET {} ?", self.key("page"));
        match self.work {
            Work::Reads { bytes, form: Form::Pipeline | Form::Script, .. } => application.send(&set_page, bytes),
            Work::TooLarge => application.send(&set_page, TOO_MANY_BYTES / 100),
            Work::Collection { bytes } => {
                for field in 0..bytes / PIECE_BYTES {
                    application.send(&format!("HSET {} {field} ?", self.key("hash")), PIECE_BYTES);
                }
            }
            _ => {}
        }
        self.require(application.hear());
    }

    fn rename_and_save(&self, application: &mut Application, bytes: usize) {
        let key = self.key("hash");
        let other_key = key.replace("{a}", "{d}");
        for (from, to) in [(&key, &other_key), (&other_key, &key)] {
            let heard = application.ask(&format!("RENAME {from} {to}; HLEN {to}"));
            // The slots may be on two shards.
            let error = heard.as_ref().ok().and_then(|heard| heard.error.as_ref());
            if error.is_some_and(|error| error.contains("memory-limit")) {
                assert_eq!(self.require(application.ask(&format!("HLEN {from}"))).number as usize, bytes / PIECE_BYTES);
                return;
            }
            assert_eq!(self.require(heard).number as usize, bytes / PIECE_BYTES);
            // It is refused while a rewrite runs.
            application.ask("BGREWRITEAOF").expect("it stays connected");
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{{a}}{}:{name}", self.name)
    }

    /// Opens the connections. The work itself begins with [`Clients::run`].
    pub(super) fn connect(&self) -> Vec<Application> {
        let mut applications = self.log_in(match self.work {
            Work::Writes { clients, .. } | Work::Reads { clients, .. } | Work::Connections { clients, .. } => clients,
            Work::Woken { clients, .. } | Work::Messages { clients, .. } => clients,
            Work::Collection { .. } | Work::TooLarge => 1,
        });
        for application in &mut applications {
            match self.work {
                Work::Woken { .. } => application.say(&format!("XREAD BLOCK 0 STREAMS {} 0", self.key("news"))),
                Work::Messages { .. } => application.say(&format!("SUBSCRIBE {}", self.name)),
                _ => {}
            }
            application.flush().unwrap();
        }
        if let Work::Messages { .. } = self.work {
            for application in &mut applications {
                self.require(application.hear());
            }
        }
        applications
    }

    pub(super) fn run(&self, applications: &mut [Application]) {
        match self.work {
            Work::Writes { bytes, form, .. } => self.write(applications, 1, bytes, form),
            Work::Connections { clients, bytes } => self.write(applications, clients.div_ceil(8), bytes, Form::Script),
            Work::Reads { bytes, form, pace, .. } => self.read(applications, bytes, form, pace),
            Work::Woken { bytes, .. } => {
                let mut writer = self.log_in_one();
                writer.send(&format!("XADD {} * body ?", self.key("news")), bytes);
                if self.judge(writer.hear()).is_some() {
                    self.hear_all(applications, 1, bytes);
                }
            }
            Work::Messages { bytes, .. } => {
                let mut publisher = self.log_in_one();
                for _ in 0..2 {
                    publisher.send(&format!("PUBLISH {} ?", self.name), bytes);
                }
                self.require(publisher.hear());
                self.hear_all(applications, 2, bytes);
            }
            Work::Collection { bytes } => self.rename_and_save(&mut applications[0], bytes),
            Work::TooLarge => self.exceed_limits(&mut applications[0]),
        }
    }

    fn hear_all(&self, applications: &mut [Application], count: usize, bytes: usize) {
        side_by_side(applications, |application| {
            application.open_count = count;
            assert_eq!(self.require(application.hear()).bytes / bytes, count, "{:?}", self.work);
            self.progress.step();
        });
    }

    /// Each thread has `share` clients, and sends the writes of all before it reads.
    fn write(&self, applications: &mut [Application], share: usize, bytes: usize, form: Form) {
        let counters = (0..).map(|number| self.key(&format!("{number}")));
        side_by_side(Vec::from_iter(applications.iter_mut().zip(counters)).chunks_mut(share), |own| {
            for (application, counter) in &mut *own {
                queue_write(application, counter, bytes, form);
                application.flush().unwrap_or_else(|error| panic!("a client of {:?} is closed: {error}", self.work));
            }
            for (application, counter) in own {
                self.finish_write(application, counter);
                self.progress.step();
            }
        });
    }

    fn finish_write(&self, application: &mut Application, counter: &str) {
        let heard = application.hear();
        let replied_count = heard.as_ref().map_or(0, |heard| heard.number);
        let is_done = self.judge(heard).is_some();
        let read = format!("EVAL_RO \"return tonumber(redis.call('GET', KEYS[1]) or 0)\" 1 {counter}");
        let run_count = self.require(application.ask(&read)).number;
        assert!(run_count == replied_count && run_count <= 1, "a write of {:?} has run {run_count} times", self.work);
        assert!(!is_done || run_count == 1, "a write of {:?} is lost", self.work);
    }

    fn read(&self, applications: &mut [Application], bytes: usize, form: Form, pace: Pace) {
        let keys = piece_keys(form, bytes);
        let gets = format!("GET {}", keys.join("; GET "));
        let queue = |application: &mut Application| match form {
            Form::Pipeline => application.send(&format!("GET {}", self.key("page")), 0),
            Form::Script => application.send(&format!("EVAL {READ_SCRIPT} 1 {}", self.key("page")), 0),
            Form::Arguments | Form::Spread | Form::Skewed => application.say(&format!("MGET {}", keys.join(" "))),
            Form::Transaction => application.say(&format!("MULTI; {gets}; EXEC")),
            Form::LongPipeline | Form::SpreadPipeline => application.say(&format!("{gets}; PING")),
        };
        let mut stalled = self.log_in(if pace == Pace::BesideStalled { 3 } else { 0 });
        for application in &mut stalled {
            queue(application);
            // It may be closed at any time.
            let _ = application.flush();
        }
        side_by_side(applications, |application| {
            application.is_slow = pace == Pace::Slow;
            queue(application);
            assert_eq!(self.require(application.hear()).bytes, bytes, "{:?}", self.work);
            self.progress.step();
        });
    }

    fn exceed_limits(&self, application: &mut Application) {
        let key = self.key("huge");
        let require_limit = |heard: io::Result<Heard>| {
            let error = heard.expect("it stays connected").error.unwrap_or_default();
            let limits = ["maxmemory-clients", "--max-memory", "memory-limit"];
            assert!(limits.iter().any(|limit| error.contains(limit)), "{error:?}");
        };
        application.send(&format!("SET {key} ? EX 900"), TOO_MANY_BYTES);
        require_limit(application.hear());
        require_limit(application.ask(&format!("MGET{}", format!(" {}", self.key("page")).repeat(100))));
        let pages = format!(" {}", self.key("page")).repeat(300);
        require_limit(application.ask(&format!("EVAL_RO \"return #redis.call('MGET', unpack(KEYS))\" 300{pages}")));
        if !self.is_full {
            application.say("MULTI");
            for _ in 0..10 {
                application.send(&format!("SET {key} ?"), TOO_MANY_BYTES / 20);
            }
            require_limit(application.ask("EXEC"));
        }
        assert_eq!(self.require(application.ask(&format!("EXISTS {key}"))).number, 0);
    }
}

/// The last number among the replies is that of the client's counter.
fn queue_write(application: &mut Application, counter: &str, bytes: usize, form: Form) {
    let keys = piece_keys(form, bytes);
    match form {
        Form::Script => return application.send(&format!("EVAL {WRITE_SCRIPT} 2 {{a}}value {counter} ?"), bytes),
        Form::Pipeline => application.send("SET {a}value ?", bytes),
        Form::Arguments | Form::Spread | Form::Skewed => {
            application.send(&format!("MSET {} ?", keys.join(" ? ")), PIECE_BYTES);
        }
        Form::Transaction | Form::LongPipeline | Form::SpreadPipeline => {
            application.say(if form == Form::Transaction { "MULTI" } else { "PING" });
            for key in keys {
                application.send(&format!("SET {key} ? GET"), PIECE_BYTES);
            }
        }
    }
    application.say(&format!("INCR {counter}"));
    application.say(if form == Form::Transaction { "EXEC" } else { "PING" });
}
