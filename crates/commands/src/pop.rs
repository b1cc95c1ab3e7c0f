//! The common part of LMPOP, ZMPOP and their blocking forms: take elements from the first of several keys that exists.

use quorate_resp::ReplyWriter;

use crate::args::NO_KEYS;
use crate::{Args, CommandError, Exec, Outcome, Timeout};

/// Runs `[timeout] numkeys key [key ...] end [COUNT count]`. `ends` has the words for `end`. `take` gets a key, the end
/// and the count. It replies, or returns false if there is no such key.
pub(crate) fn from_first<End: Copy>(
    cx: &mut Exec<'_, '_>,
    args: Args<'_>,
    has_timeout: bool,
    ends: &[(&str, End)],
    take: impl Fn(&mut Exec<'_, '_>, &[u8], End, usize) -> Outcome<bool>,
) -> Outcome {
    const COUNT: CommandError = CommandError::text("ERR count should be greater than 0");
    let at = 1 + usize::from(has_timeout);
    let keys = args.from(at + 1).get(..args.positive(at).ok_or(NO_KEYS)?).ok_or(CommandError::Syntax)?;
    let end_at = at + 1 + keys.len();
    let end = args.choice(end_at, ends).ok_or(CommandError::Syntax)?;
    let count = match args.len() - end_at - 1 {
        0 => 1,
        2 if args.is(end_at + 1, "COUNT") => args.positive(end_at + 2).ok_or(COUNT)?,
        // An error in the count is reported before an error in the rest.
        3.. if args.is(end_at + 1, "COUNT") && args.positive(end_at + 2).is_none() => return Err(COUNT),
        _ => return Err(CommandError::Syntax),
    };
    let timeout = if has_timeout { Some(Timeout::seconds(args, 1, cx.now)?) } else { None };
    for key in keys {
        if take(cx, key, end, count)? {
            return Ok(());
        }
    }
    match timeout {
        Some(timeout) => cx.wait(keys, timeout, ReplyWriter::null_array),
        None => cx.reply.null_array(),
    }
    Ok(())
}
