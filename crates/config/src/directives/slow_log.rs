//! The directives of the logs of slow commands, of large requests and of large replies.

use std::time::Duration;

use crate::declaration::directives;
use crate::quantity::{INT, LONG, decimal};
use crate::spec::{Form, kept, to_come};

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

    to_come("commandlog-request-larger-than", Form::Number(decimal(-1, LONG)), "1048576", ONLY_SLOW).later();
    to_come("commandlog-large-request-max-len", Form::Number(decimal(0, LONG)), "128", ONLY_SLOW).later();
    to_come("commandlog-reply-larger-than", Form::Number(decimal(-1, LONG)), "1048576", ONLY_SLOW).later();
    to_come("commandlog-large-reply-max-len", Form::Number(decimal(0, LONG)), "128", ONLY_SLOW).later();
}

const ONLY_SLOW: &str = "SLOWLOG contains slow commands only, not large requests or replies";
const CUT: &str = "entries always have at most 32 arguments of 128 bytes";
