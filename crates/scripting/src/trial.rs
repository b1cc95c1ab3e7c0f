//! A host for tests. It answers from a list and records the calls.

use quorate_resp::Protocol;

use crate::{Call, Engine, Host, InvalidRequest, LogLevel, Options, Replicate, Stop};

/// A host with prepared answers.
#[derive(Default)]
pub(crate) struct Trial {
    /// The reply to every command. If it is `None`, `echo` returns its argument and other commands return `+OK`.
    pub(crate) reply: Option<Vec<u8>>,
    /// The received commands.
    pub(crate) commands: Vec<Vec<Vec<u8>>>,
    /// The indices of those whose replies the script doesn't read.
    pub(crate) unread: Vec<usize>,
    pub(crate) logged: Vec<(LogLevel, Vec<u8>)>,
    /// The number of [`Host::should_stop`] calls after which the script must end, and the reason.
    pub(crate) stop: Option<(u32, Stop)>,
    pub(crate) asked: u32,
}

impl Host for Trial {
    fn call(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        self.commands.push(argv.iter().map(|word| word.to_vec()).collect());
        match (&self.reply, argv) {
            (Some(prepared), _) => reply.extend_from_slice(prepared),
            (None, [b"echo", text, ..]) => quorate_resp::push_bulk(reply, text),
            _ => reply.extend_from_slice(b"+OK\r\n"),
        }
    }

    fn call_unread(&mut self, argv: &[&[u8]], reply: &mut Vec<u8>) {
        self.unread.push(self.commands.len());
        self.call(argv, reply);
    }

    fn set_protocol(&mut self, _: Protocol) {}

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        self.logged.push((level, message.to_vec()));
    }

    fn set_replication(&mut self, _: Replicate) {}

    fn may_run(&mut self, _: &[&[u8]]) -> Result<bool, InvalidRequest> {
        Ok(true)
    }

    fn should_stop(&mut self) -> Option<Stop> {
        self.asked += 1;
        self.stop.and_then(|(after, stop)| (self.asked > after).then_some(stop))
    }
}

impl Trial {
    /// Runs `script` in a new engine, for a caller with this protocol. Returns its reply as text.
    pub(crate) fn run(&mut self, script: &str, protocol: Protocol) -> String {
        let mut engine = Engine::new(Options::default());
        let mut out = Vec::new();
        let call = Call { keys: &[b"key1", b"key2"], argv: &[b"arg1", b"5"], protocol, reply_limit: usize::MAX };
        let id = engine.load(script.as_bytes()).expect("the script compiles");
        engine.eval(&id, &call, self, &mut out).expect("the script was loaded");
        String::from_utf8_lossy(&out).into_owned()
    }
}

/// The error of `script`, without the script's name.
pub(crate) fn error_of(script: &str) -> String {
    let reply = Trial::default().run(script, Protocol::Resp2);
    let error = reply.strip_prefix('-').unwrap_or_else(|| panic!("{script} answers {reply:?}"));
    error.split(" script: ").next().unwrap_or_default().trim_end().to_owned()
}

mod tests {
    use super::*;

    #[test]
    fn a_script_reaches_its_host_and_gets_its_reply() {
        let mut host = Trial::default();
        let script = "redis.log(redis.LOG_WARNING, 'look') return redis.call('echo', KEYS[2])";
        assert_eq!(host.run(script, Protocol::Resp2), "$4\r\nkey2\r\n");
        assert_eq!(host.commands, [vec![b"echo".to_vec(), b"key2".to_vec()]]);
        assert_eq!(host.logged.len(), 1);
    }

    #[test]
    fn the_callers_protocol_decides_how_a_map_is_written() {
        let mut host = Trial { reply: Some(b"-BAD luck\r\n".to_vec()), ..Trial::default() };
        assert_eq!(host.run("return {ok = 'fine'}", Protocol::Resp2), "+fine\r\n");
        assert_eq!(host.run("return {map = {a = 1}}", Protocol::Resp3), "%1\r\n$1\r\na\r\n:1\r\n");
        assert_eq!(host.run("return redis.pcall('x').err", Protocol::Resp3), "$8\r\nBAD luck\r\n");
    }

    #[test]
    fn a_script_that_fails_names_its_error() {
        assert_eq!(error_of("return redis.call()"), "ERR Please specify at least one argument for this redis lib call");
    }
}
