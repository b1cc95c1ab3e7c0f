//! The directives of the logs of slow commands, of large requests and of large replies.

use std::time::Duration;

use crate::declaration::directives;
use crate::quantity::{INT, LONG, decimal};
use crate::spec::{Form, kept, number};

directives! {
    pub struct SlowLog in Config.slow_log;

    /// Record commands that take this long in SLOWLOG. 0 records all, and -1 none.
    ///
    /// In whole microseconds; `None` disables the log.
    pub slower_than: Option<Duration> = Some(Duration::from_millis(10)),
        number(
            "slowlog-log-slower-than",
            decimal(-1, LONG),
            |c| c.slow_log.slower_than.map_or(-1, |limit| limit.as_micros() as i128),
            |c, n| c.slow_log.slower_than = u64::try_from(n).ok().map(Duration::from_micros),
        )
        .also(&["commandlog-execution-slower-than"])
        .takes("microseconds");

    /// The length of SLOWLOG.
    pub len_max: u64 = 128,
        number("slowlog-max-len", decimal(0, LONG)).also(&["commandlog-slow-execution-max-len"]).takes("entries");

    kept("slowlog-entry-max-argc", Form::Number(decimal(2, INT)), "32", CUT).later();
    kept("slowlog-entry-max-string-len", Form::Number(decimal(1, LONG)), "128", CUT).later();

    /// The log of large requests. `commandlog-large-request-max-len` sets its length.
    pub requests: SizeLog = LARGE,
        number(
            "commandlog-request-larger-than",
            decimal(-1, LONG),
            |c| c.slow_log.requests.larger_than.map_or(-1, i128::from),
            |c, n| c.slow_log.requests.larger_than = u64::try_from(n).ok(),
        )
        .not_yet(ONLY_SLOW)
        .later();

    number(
        "commandlog-large-request-max-len",
        decimal(0, LONG),
        |c| c.slow_log.requests.len_max.into(),
        |c, n| c.slow_log.requests.len_max = n as u64,
    )
    .not_yet(ONLY_SLOW)
    .later();

    /// The log of large replies. `commandlog-large-reply-max-len` sets its length.
    pub replies: SizeLog = LARGE,
        number(
            "commandlog-reply-larger-than",
            decimal(-1, LONG),
            |c| c.slow_log.replies.larger_than.map_or(-1, i128::from),
            |c, n| c.slow_log.replies.larger_than = u64::try_from(n).ok(),
        )
        .not_yet(ONLY_SLOW)
        .later();

    number(
        "commandlog-large-reply-max-len",
        decimal(0, LONG),
        |c| c.slow_log.replies.len_max.into(),
        |c, n| c.slow_log.replies.len_max = n as u64,
    )
    .not_yet(ONLY_SLOW)
    .later();
}

/// A log of commands whose request or reply is large.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SizeLog {
    /// Bytes; `None` disables the log.
    pub larger_than: Option<u64>,
    /// Maximum number of entries.
    pub len_max: u64,
}

const LARGE: SizeLog = SizeLog { larger_than: Some(1 << 20), len_max: 128 };

const ONLY_SLOW: &str = "SLOWLOG contains slow commands only, not large requests or replies";
const CUT: &str = "entries always have at most 32 arguments of 128 bytes";
