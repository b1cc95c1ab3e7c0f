//! The reply to HELP subcommands.

use crate::data::request::call::Cx;

/// Answers in Redis' form: lines, with a heading and HELP itself added.
pub(super) fn reply_help(cx: &mut Cx<'_, '_>, command: &str, lines: &[&str]) {
    let heading = format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:");
    let mut reply = cx.reply();
    reply.array(lines.len() + 3);
    reply.simple(&heading);
    for line in lines {
        reply.simple(line);
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
}
