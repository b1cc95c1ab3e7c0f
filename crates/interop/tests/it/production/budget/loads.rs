//! The clients of each kind of work, and the judgement of their replies.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_interop::{assert_in_time, await_that, side_by_side};

use super::application::Word::{Text, Value};
use super::application::{Application, Heard};
use super::story::{Form, Pace, Work};

/// The length of the small values of a large request or reply, in bytes.
const PIECE_BYTES: usize = 10_000;
/// These tags have slots in both halves.
const TAGS: [&str; 2] = ["{a}", "{b}"];
const READ_SCRIPT: &str = "return redis.call('GET', KEYS[1])";
const WRITE_SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[2])";
const TOO_MANY_BYTES: usize = 50_000_000;

/// The clients of one load, from their logins to their last replies.
pub(super) struct Clients {
    pub(super) work: Work,
    pub(super) address: SocketAddr,
    pub(super) password: String,
    /// No other load of the story has the same.
    pub(super) name: String,
    /// The store may have no room for further keys.
    pub(super) is_full: bool,
    /// So many clients have got their replies.
    pub(super) done_count: AtomicUsize,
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
            self.require(application.hear(1));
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
        for tag in TAGS {
            application.send(&[Text("SET"), Text(&format!("{tag}piece")), Value(PIECE_BYTES)]).unwrap();
        }
        self.require(application.hear(TAGS.len()));
        let bytes = match self.work {
            Work::Reads { bytes, form: Form::Pipeline | Form::Script, .. } => bytes,
            Work::TooLarge => TOO_MANY_BYTES / 100,
            Work::Collection { bytes } => return self.store_hash(&mut application, bytes),
            _ => return,
        };
        application.send(&[Text("SET"), Text(&self.key("page")), Value(bytes)]).unwrap();
        self.require(application.hear(1));
    }

    fn store_hash(&self, application: &mut Application, bytes: usize) {
        let key = self.key("hash");
        for field in 0..bytes / PIECE_BYTES {
            application.send(&[Text("HSET"), Text(&key), Text(&field.to_string()), Value(PIECE_BYTES)]).unwrap();
        }
        self.require(application.hear(bytes / PIECE_BYTES));
    }

    fn rename_and_save(&self, application: &mut Application, bytes: usize) {
        let key = self.key("hash");
        let other_key = key.replace("{a}", "{d}");
        for (from, to) in [(&key, &other_key), (&other_key, &key)] {
            application.say(&format!("RENAME {from} {to}\r\nHLEN {to}"));
            let heard = application.hear(2);
            // The slots may be on two shards.
            let error = heard.as_ref().ok().and_then(|heard| heard.error.as_ref());
            if error.is_some_and(|error| error.contains("memory-limit")) {
                application.say(&format!("HLEN {from}"));
                assert_eq!(self.require(application.hear(1)).number as usize, bytes / PIECE_BYTES);
                return;
            }
            assert_eq!(self.require(heard).number as usize, bytes / PIECE_BYTES);
            // It is refused while a rewrite runs.
            application.say("BGREWRITEAOF");
            application.hear(1).expect("it stays connected");
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{{a}}{}:{name}", self.name)
    }

    /// Opens the connections. The work itself begins with [`Clients::run`].
    pub(super) fn connect(&self) -> Vec<Application> {
        let (clients, first_request) = match self.work {
            Work::Writes { clients, .. } | Work::Reads { clients, .. } | Work::Connections { clients, .. } => {
                (clients, None)
            }
            Work::Woken { clients, .. } => (clients, Some(format!("XREAD BLOCK 0 STREAMS {} 0", self.key("news")))),
            Work::Messages { clients, .. } => (clients, Some(format!("SUBSCRIBE {}", self.name))),
            Work::Collection { .. } | Work::TooLarge => (1, None),
        };
        let mut applications = self.log_in(clients);
        let Some(request) = first_request else { return applications };
        for application in &mut applications {
            application.say(&request);
            application.flush().unwrap();
        }
        if let Work::Messages { .. } = self.work {
            for application in &mut applications {
                self.require(application.hear(1));
            }
        }
        applications
    }

    pub(super) fn run(&self, mut applications: Vec<Application>) {
        match self.work {
            Work::Writes { bytes, form, .. } => self.write(applications, bytes, form),
            Work::Reads { bytes, form, pace, .. } => self.read(applications, bytes, form, pace),
            Work::Woken { bytes, .. } => {
                let mut writer = self.log_in_one();
                writer.send(&[Text("XADD"), Text(&self.key("news")), Text("*"), Text("body"), Value(bytes)]).unwrap();
                if self.judge(writer.hear(1)).is_some() {
                    self.hear_all(applications, 1, bytes);
                }
            }
            Work::Messages { bytes, .. } => {
                let mut publisher = self.log_in_one();
                for _ in 0..2 {
                    publisher.send(&[Text("PUBLISH"), Text(&self.name), Value(bytes)]).unwrap();
                }
                self.require(publisher.hear(2));
                self.hear_all(applications, 2, bytes);
            }
            Work::Connections { bytes, .. } => {
                let begin = |number, application: &mut Application| {
                    self.send_write(application, number, bytes, Form::Script).unwrap();
                    application.flush().unwrap();
                };
                let end = |number, application: &mut Application| self.finish_write(application, number, Ok(1));
                self.in_threads(applications, 8, begin, end);
            }
            Work::Collection { bytes } => self.rename_and_save(&mut applications[0], bytes),
            Work::TooLarge => self.exceed_limits(&mut applications[0]),
        }
        self.done_count.fetch_add(1, Ordering::Relaxed);
    }

    /// Each of `thread_count` threads calls `begin` for all of its clients, and then `end`.
    fn in_threads(
        &self,
        mut applications: Vec<Application>,
        thread_count: usize,
        begin: impl Fn(usize, &mut Application) + Sync,
        end: impl Fn(usize, &mut Application) + Sync,
    ) {
        let share = applications.len().div_ceil(thread_count);
        let serve = |first: usize, own: &mut [Application]| {
            for (index, application) in own.iter_mut().enumerate() {
                begin(first + index, application);
            }
            for (index, application) in own.iter_mut().enumerate() {
                end(first + index, application);
                self.done_count.fetch_add(1, Ordering::Relaxed);
            }
        };
        side_by_side(applications.chunks_mut(share).enumerate(), |(index, own)| serve(index * share, own));
    }

    fn each(&self, applications: Vec<Application>, work: impl Fn(usize, &mut Application) + Sync) {
        let thread_count = applications.len();
        self.in_threads(applications, thread_count, |_, _| {}, work);
    }

    fn hear_all(&self, applications: Vec<Application>, count: usize, bytes: usize) {
        self.each(applications, |_, application| {
            let heard = self.require(application.hear(count));
            assert_eq!(heard.bytes / bytes, count, "{:?}", self.work);
        });
    }

    fn write(&self, applications: Vec<Application>, bytes: usize, form: Form) {
        self.each(applications, |number, application| {
            let reply_count = self.send_write(application, number, bytes, form);
            self.finish_write(application, number, reply_count);
        });
    }

    /// Returns the number of replies. The last one is that of the client's counter.
    fn send_write(&self, application: &mut Application, number: usize, bytes: usize, form: Form) -> io::Result<usize> {
        let counter = self.key(&number.to_string());
        let piece_count = bytes / PIECE_BYTES;
        let reply_count = match form {
            Form::Script => {
                let keys = [Text("2"), Text("{a}value"), Text(&counter)];
                application.send(&[&[Text("EVAL"), Text(WRITE_SCRIPT)], &keys[..], &[Value(bytes)]].concat())?;
                return Ok(1);
            }
            Form::Pipeline => {
                application.send(&[Text("SET"), Text("{a}value"), Value(bytes)])?;
                1
            }
            Form::Arguments | Form::Spread | Form::Skewed => {
                let mut words = vec![Text("MSET")];
                for index in 0..piece_count {
                    let is_elsewhere =
                        if form == Form::Spread { index % 2 == 1 } else { form == Form::Skewed && index == 0 };
                    words.extend([Text(if is_elsewhere { "{b}piece" } else { "{a}piece" }), Value(PIECE_BYTES)]);
                }
                application.send(&words)?;
                1
            }
            Form::Transaction | Form::LongPipeline | Form::SpreadPipeline => {
                application.say(if form == Form::Transaction { "MULTI" } else { "PING" });
                for index in 0..piece_count {
                    let key = if form == Form::SpreadPipeline && index % 2 == 1 { "{b}piece" } else { "{a}piece" };
                    application.send(&[Text("SET"), Text(key), Value(PIECE_BYTES), Text("GET")])?;
                }
                piece_count + 1
            }
        };
        application.say(&format!("INCR {counter}"));
        application.say(if form == Form::Transaction { "EXEC" } else { "PING" });
        Ok(reply_count + 2)
    }

    fn finish_write(&self, application: &mut Application, number: usize, reply_count: io::Result<usize>) {
        let heard = reply_count.and_then(|count| application.hear(count));
        let replied_count = heard.as_ref().map_or(0, |heard| heard.number);
        let is_done = self.judge(heard).is_some();
        let counter = self.key(&number.to_string());
        application.say(&format!("EVAL_RO \"return tonumber(redis.call('GET', KEYS[1]) or 0)\" 1 {counter}"));
        let run_count = self.require(application.hear(1)).number;
        assert!(run_count == replied_count && run_count <= 1, "a write of {:?} has run {run_count} times", self.work);
        assert!(!is_done || run_count == 1, "a write of {:?} is lost", self.work);
    }

    fn read(&self, applications: Vec<Application>, bytes: usize, form: Form, pace: Pace) {
        let mut stalled = self.log_in(if pace == Pace::BesideStalled { 3 } else { 0 });
        for application in &mut stalled {
            // It may be closed at any time.
            let _ = self.send_read(application, bytes, form).and_then(|_| application.flush());
        }
        self.each(applications, |_, application| {
            application.is_slow = pace == Pace::Slow;
            let heard = self.send_read(application, bytes, form).and_then(|count| application.hear(count));
            assert_eq!(self.require(heard).bytes, bytes, "{:?}", self.work);
        });
    }

    /// Returns the number of replies.
    fn send_read(&self, application: &mut Application, bytes: usize, form: Form) -> io::Result<usize> {
        let page = self.key("page");
        let piece_count = bytes / PIECE_BYTES;
        match form {
            Form::Pipeline => application.send(&[Text("GET"), Text(&page)])?,
            Form::Script => application.send(&[Text("EVAL"), Text(READ_SCRIPT), Text("1"), Text(&page)])?,
            Form::Arguments => application.say(&format!("MGET{}", " {a}piece".repeat(piece_count))),
            Form::Spread => application.say(&format!("MGET{}", " {a}piece {b}piece".repeat(piece_count / 2))),
            Form::Skewed => application.say(&format!("MGET {{b}}piece{}", " {a}piece".repeat(piece_count - 1))),
            Form::Transaction => {
                application.say(&format!("MULTI\r\n{}EXEC", "GET {a}piece\r\n".repeat(piece_count)));
                return Ok(piece_count + 2);
            }
            Form::SpreadPipeline => {
                application.say(&format!("{}PING", "GET {a}piece\r\nGET {b}piece\r\n".repeat(piece_count / 2)));
                return Ok(piece_count + 1);
            }
            Form::LongPipeline => {
                application.say(&format!("{}PING", "GET {a}piece\r\n".repeat(piece_count)));
                return Ok(piece_count + 1);
            }
        }
        Ok(1)
    }

    fn exceed_limits(&self, application: &mut Application) {
        let key = self.key("huge");
        let require_limit = |application: &mut Application, count| {
            let error = application.hear(count).expect("it stays connected").error.unwrap_or_default();
            let limits = ["maxmemory-clients", "--max-memory", "memory-limit"];
            assert!(limits.iter().any(|limit| error.contains(limit)), "{error:?}");
        };
        application.send(&[Text("SET"), Text(&key), Value(TOO_MANY_BYTES), Text("EX"), Text("900")]).unwrap();
        require_limit(application, 1);
        application.say(&format!("MGET{}", format!(" {}", self.key("page")).repeat(100)));
        require_limit(application, 1);
        let pages = format!(" {}", self.key("page")).repeat(300);
        application.say(&format!("EVAL_RO \"return #redis.call('MGET', unpack(KEYS))\" 300{pages}"));
        require_limit(application, 1);
        if !self.is_full {
            application.say("MULTI");
            for _ in 0..10 {
                application.send(&[Text("SET"), Text(&key), Value(TOO_MANY_BYTES / 20)]).unwrap();
            }
            application.say("EXEC");
            require_limit(application, 12);
        }
        application.say(&format!("EXISTS {key}"));
        assert_eq!(self.require(application.hear(1)).number, 0);
    }

    /// Waits until the load is under way, or over.
    pub(super) fn await_progress(&self, has_ended: impl Fn() -> bool) {
        await_that("a client has its replies", || self.done_count.load(Ordering::Relaxed) > 0 || has_ended());
    }
}
