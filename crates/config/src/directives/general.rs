//! The process: its log, its files and the permissions for dangerous commands.

use crate::choice::Choice;
use crate::config::Config;
use crate::declaration::directives;
use crate::profile::Profile;
use crate::quantity::{INT, decimal};
use crate::redis_version::RedisVersion;
use crate::spec::{Apply, Flags, Form, Lines, Refusal, kept, to_come};
use crate::text::{Text, TextField};

directives! {
    pub struct General in Config.general;

    /// Take [the defaults for production](production.md#profiles). Each directive can still be set.
    pub profile: Profile = Profile::None,
        choice("profile").is(Flags::IMMUTABLE).ours();

    /// Run in the background.
    pub daemonize: bool = false,
        switch("daemonize").is(Flags::IMMUTABLE);

    /// Tell this service manager when the server is ready. `auto` finds it in the environment.
    pub supervised: Supervised = Supervised::No,
        choice("supervised").is(Flags::IMMUTABLE);

    /// Write the process ID into this file. A daemon without one writes `/var/run/redis.pid`.
    pub pid_file: Option<Text> = None,
        text("pidfile").is(Flags::IMMUTABLE).takes("path");

    /// The least important messages that are logged.
    pub log_level: LogLevel = LogLevel::Notice,
        choice("loglevel").applies(Apply::Log);

    /// The file of the log. Without one, the log goes to standard output.
    ///
    /// Empty means standard output.
    pub log_file: Text = "".into(),
        text("logfile").is(Flags::IMMUTABLE).takes("path");

    /// The format of log lines. `legacy` is that of Redis.
    pub log_format: LogFormat = LogFormat::Legacy,
        choice("log-format").applies(Apply::Log).later();

    /// The format of times in the log.
    pub log_time: LogTime = LogTime::Legacy,
        choice("log-timestamp-format").applies(Apply::Log).later();

    /// Write the log to syslog, too.
    pub syslog: bool = false,
        switch("syslog-enabled").is(Flags::IMMUTABLE);

    /// The name of this server in syslog.
    pub syslog_ident: Text = "redis".into(),
        text("syslog-ident").is(Flags::IMMUTABLE).takes("name");

    /// The facility in syslog.
    pub syslog_facility: SyslogFacility = SyslogFacility::Local(0),
        choice("syslog-facility").is(Flags::IMMUTABLE);

    kept("hide-user-data-from-log", Form::Switch, "no", "log lines never contain keys or values").later();

    to_come("crash-log-enabled", Form::Switch, "yes", "the server writes no crash report yet").applies(Apply::CrashLog);
    kept("crash-memcheck-enabled", Form::Switch, "yes", "the server does not test the memory after a crash");
    kept("debug-context", Form::Text, "", "reports of a crash do not contain it").is(Flags::HIDDEN).later();

    /// The number of databases for SELECT. A cluster node uses `cluster-databases` instead.
    pub databases: u32 = 16,
        number("databases", decimal(1, INT)).is(Flags::IMMUTABLE).takes("databases");

    /// Begin the log with the banner, even if the output is no terminal.
    pub always_show_logo: bool = false,
        switch("always-show-logo").is(Flags::IMMUTABLE);

    to_come("set-proc-title", Form::Switch, "yes", NO_TITLE).is(Flags::IMMUTABLE);

    /// The title in process lists. May contain `{title}`, `{listen-addr}`, `{server-mode}`, `{port}`, `{tls-port}`,
    /// `{unixsocket}` and `{config-file}`.
    pub process_title: Text = "{title} {listen-addr} {server-mode}".into(),
        checked_text("proc-title-template", check_title).applies(Apply::ProcessTitle).not_yet(NO_TITLE);

    kept("locale-collate", Form::Text, "", "SORT ALPHA and Lua compare bytes, whatever the locale");

    /// The working directory, which has the snapshot, the append-only files and all other state. In a file,
    /// `$CONFIG_DIR` is the directory of that file.
    ///
    /// `None` until a file names one or the server sets it to the current directory.
    pub directory: Option<Text> = None,
        special("dir", |c| c.general.directory.shown().to_vec(), set_directory, Lines::As(directory_lines))
            .is(Flags::PROTECTED.and(Flags::NOT_WHILE_LOADING))
            .applies(Apply::Directory)
            .takes("path")
            .is(Flags::ONE_NODE);

    /// The frequency of periodic work, such as expiry. Values outside of 1 to 500 count as the nearest one.
    ///
    /// Runs each second, 1 to 500. The timers also close idle clients.
    pub timer_frequency: u32 = 10,
        number(
            "hz",
            decimal(0, INT),
            |c| c.general.timer_frequency.into(),
            |c, n| c.general.timer_frequency = n.clamp(1, 500) as u32,
        )
        .applies(Apply::Timers)
        .takes("runs per second");

    kept("dynamic-hz", Form::Switch, "yes", "the number of clients does not change the timers");

    /// The clients that may change `dir` and `dbfilename`. `local` are those on this host.
    pub protected_configs: Permission = Permission::No,
        choice("enable-protected-configs").is(Flags::IMMUTABLE);

    /// The clients that may call DEBUG. `local` are those on this host.
    pub debug_command: Permission = Permission::No,
        choice("enable-debug-command").is(Flags::IMMUTABLE);

    /// The clients that may call MODULE. `local` are those on this host. No module can be loaded.
    pub module_command: Permission = Permission::No,
        choice("enable-module-command").is(Flags::IMMUTABLE);

    /// The zone of this server. INFO and HELLO show it, and a cluster places replicas in other zones.
    ///
    /// For clients that prefer a replica nearby.
    pub availability_zone: Text = "".into(),
        text("availability-zone").later().takes("name").is(Flags::ONE_NODE);

    /// The machine of this server, if its address doesn't tell that, as in a container. A cluster places replicas on other machines.
    pub machine_name: Text = "".into(),
        text("machine-name").ours().takes("name").is(Flags::ONE_NODE);

    /// The version of Redis that INFO, HELLO and scripts [report](differences.md#the-version). It changes no command.
    pub reported_version: RedisVersion = RedisVersion::NEWEST,
        special("reported-version", |c| c.general.reported_version.to_string().into_bytes(), set_version, Lines::Words)
            .ours().is(Flags::AT_PROXIES)
            .takes("version, such as `7.2.4`");

    kept("ignore-warnings", Form::Text, "", "warnings at the start are logged, and never stop the server");
    kept("server_cpulist", Form::Text, "", PLACED).is(Flags::IMMUTABLE).also(&["server-cpulist"]);
    kept("bio_cpulist", Form::Text, "", PLACED).is(Flags::IMMUTABLE).also(&["bio-cpulist"]);
    kept("aof_rewrite_cpulist", Form::Text, "", PLACED).is(Flags::IMMUTABLE).also(&["aof-rewrite-cpulist"]);
    kept("bgsave_cpulist", Form::Text, "", PLACED).is(Flags::IMMUTABLE).also(&["bgsave-cpulist"]);
    kept("extended-redis-compatibility", Form::Switch, "no", "replies always use the names of Redis").later();
}

/// The supervisor to notify when the server is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervised {
    /// upstart: the process stops itself (SIGSTOP) when it is ready.
    Upstart,
    /// systemd: the process sends a message to the socket in `NOTIFY_SOCKET`.
    Systemd,
    /// upstart or systemd, if `UPSTART_JOB` or `NOTIFY_SOCKET` is in the environment.
    Auto,
    /// None.
    No,
}

impl Choice for Supervised {
    const WORDS: &'static [(&'static str, Supervised)] = &[
        ("upstart", Supervised::Upstart),
        ("systemd", Supervised::Systemd),
        ("auto", Supervised::Auto),
        ("no", Supervised::No),
    ];
}

/// The level of a log message, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// For developers.
    Debug,
    /// Rarely useful, but not too many messages.
    Verbose,
    /// For production.
    Notice,
    /// Needs attention.
    Warning,
    /// No message has this level, so it disables the log.
    Nothing,
}

impl Choice for LogLevel {
    const WORDS: &'static [(&'static str, LogLevel)] = &[
        ("debug", LogLevel::Debug),
        ("verbose", LogLevel::Verbose),
        ("notice", LogLevel::Notice),
        ("warning", LogLevel::Warning),
        ("nothing", LogLevel::Nothing),
    ];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Redis' format: `pid:role time sign message`.
    Legacy,
    /// Valkey's format: `name=value` for each part.
    Logfmt,
    /// A JSON object a line. Only Quorate has this format.
    Json,
}

impl Choice for LogFormat {
    const WORDS: &'static [(&'static str, LogFormat)] =
        &[("legacy", LogFormat::Legacy), ("logfmt", LogFormat::Logfmt), ("json", LogFormat::Json)];
}

/// The format of times in the log. JSON lines have ISO 8601 or milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogTime {
    /// `01 Jan 2026 12:00:00.000`, in local time.
    Legacy,
    /// `2026-01-01T12:00:00.000+01:00`
    Iso8601,
    /// Milliseconds since 1970.
    Milliseconds,
}

impl Choice for LogTime {
    const WORDS: &'static [(&'static str, LogTime)] =
        &[("legacy", LogTime::Legacy), ("iso8601", LogTime::Iso8601), ("milliseconds", LogTime::Milliseconds)];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SyslogFacility {
    /// `LOG_USER`.
    User,
    /// `LOG_LOCAL0` to `LOG_LOCAL7`.
    Local(u8),
}

impl Choice for SyslogFacility {
    const WORDS: &'static [(&'static str, SyslogFacility)] = &[
        ("user", SyslogFacility::User),
        ("local0", SyslogFacility::Local(0)),
        ("local1", SyslogFacility::Local(1)),
        ("local2", SyslogFacility::Local(2)),
        ("local3", SyslogFacility::Local(3)),
        ("local4", SyslogFacility::Local(4)),
        ("local5", SyslogFacility::Local(5)),
        ("local6", SyslogFacility::Local(6)),
        ("local7", SyslogFacility::Local(7)),
    ];
}

/// The clients that may use a dangerous feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// None.
    No,
    /// All.
    Yes,
    /// Clients on this machine.
    Local,
}

impl Permission {
    /// Whether a client has the permission. `is_local` says whether it is on this machine.
    pub fn allows(self, is_local: bool) -> bool {
        self == Permission::Yes || self == Permission::Local && is_local
    }
}

impl Choice for Permission {
    const WORDS: &'static [(&'static str, Permission)] =
        &[("no", Permission::No), ("yes", Permission::Yes), ("local", Permission::Local)];
}

const NO_TITLE: &str = "process lists show the original command line";
const PLACED: &str = "the kernel distributes the threads; `taskset` or a cpuset can restrict the process";

fn check_title(template: &[u8]) -> Result<(), Refusal> {
    if is_title_template(template) {
        return Ok(());
    }
    Err("template format is invalid or contains unknown variables".into())
}

/// Whether each `{` begins a known variable. An empty template is invalid.
fn is_title_template(template: &[u8]) -> bool {
    const VARIABLES: &[&[u8]] =
        &[b"title", b"listen-addr", b"server-mode", b"port", b"tls-port", b"unixsocket", b"config-file"];
    let is_known = |behind_brace: &[u8]| {
        let end = behind_brace.iter().position(|&byte| byte == b'}');
        end.is_some_and(|end| VARIABLES.contains(&&behind_brace[..end]))
    };
    !template.is_empty() && template.split(|&byte| byte == b'{').skip(1).all(is_known)
}

fn set_directory(config: &mut Config, arguments: &[&[u8]], _: crate::spec::How) -> Result<(), Refusal> {
    let &[path] = arguments else { return Err("wrong number of arguments".into()) };
    if path.is_empty() {
        return Err("No such file or directory".into());
    }
    config.general.directory = Some(path.into());
    Ok(())
}

fn set_version(config: &mut Config, arguments: &[&[u8]], _: crate::spec::How) -> Result<(), Refusal> {
    let &[text] = arguments else { return Err("wrong number of arguments".into()) };
    let Some(version) = RedisVersion::parse(text) else {
        return Err("argument must be three numbers from 0 to 255, such as 7.2.4".into());
    };
    config.general.reported_version = version;
    Ok(())
}

fn directory_lines(config: &Config) -> Vec<Vec<Vec<u8>>> {
    config.general.directory.iter().map(|path| vec![path.as_bytes().to_vec()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_title_has_known_variables_only() {
        for good in ["{title} {port} {config-file}{tls-port}", "x}", "redis", "{unixsocket}}"] {
            assert!(is_title_template(good.as_bytes()), "{good}");
        }
        for bad in ["", "{title", "{foo}", "{title}{", "{{title}"] {
            assert!(!is_title_template(bad.as_bytes()), "{bad}");
        }
    }

    #[test]
    fn a_local_permission_needs_a_local_client() {
        assert!(Permission::Yes.allows(false) && Permission::Local.allows(true));
        assert!(!Permission::Local.allows(false) && !Permission::No.allows(true));
    }

    #[test]
    fn only_what_is_important_enough_is_logged() {
        assert!(LogLevel::Debug < LogLevel::Verbose && LogLevel::Warning < LogLevel::Nothing);
    }
}
