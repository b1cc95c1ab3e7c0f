//! The commands' side of the settings that nodes share: a change on the client port, and GATEWAY SETTINGS and ADOPT.

use quorate_commands::{Args, CommandError, Outcome};
use quorate_config::shared::{Setting, Subject};

use crate::data::memory::client_memory;
use crate::data::push::tracking;
use crate::data::request::call::Cx;

const NO_NODE: CommandError = CommandError::text("NOPERM Only other nodes may send this command");

/// Records that the present command has changed these subjects, if its client is on the client port. The gateway then sends the
/// new values to the other nodes.
pub(super) fn share(cx: &mut Cx<'_, '_>, subjects: impl IntoIterator<Item = Subject>) {
    let server = cx.server();
    if let Some(client_session) = cx.session.client_session_mut() {
        client_session.on_settings_changed(server.shared.record(server, subjects));
    } else if cx.session.proxied().is_some() {
        // The proxy sends the same command to the other nodes.
        server.shared.record(server, subjects);
    }
}

/// Frees what exceeds new limits. They must be in force before the client gets its reply.
pub(super) fn enforce_limits(cx: &mut Cx<'_, '_>) {
    let published = cx.data.published();
    tracking::limit_exclusively(cx.server(), cx.access.exclusive(), cx.scope, published.tracked_keys_max);
    cx.with_output_in_place(|cx| {
        let server = cx.server();
        let now = cx.now;
        client_memory::make_room(server, &published, &mut cx.everyone(), now)
    });
}

pub(super) fn settings(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if !cx.session.is_peer() {
        return Err(NO_NODE);
    }
    if cx.server().shared.is_blank(cx.server()) {
        return Err(CommandError::text("LOADING This node has no settings of its deployment yet"));
    }
    let digest = quorate_values::parse_u64_leniently(args.at(2)).ok_or(CommandError::Syntax)?;
    let Some(lines) = cx.server().shared.lines_unless(cx.server(), digest) else {
        return cx.ok();
    };
    cx.strings(&lines)
}

pub(super) fn adopt(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    require_node(cx)?;
    let settings: Option<Vec<Setting>> = args.from(2).iter().map(|line| Setting::parse(line)).collect();
    let server = cx.server();
    let own = cx.client.id;
    let adopted = server.shared.adopt(server, &mut cx.everyone(), own, &settings.ok_or(CommandError::Syntax)?);
    enforce_limits(cx);
    adopted.map_err(|error| CommandError::Bytes(error.into_bytes()))?;
    cx.ok()
}

/// Refuses clients. The rules of users don't apply to the commands that call this.
pub(super) fn require_node(cx: &Cx<'_, '_>) -> Outcome {
    // The client port refuses this command, so only a gateway can give it to a remote session.
    if !cx.session.is_peer() && !cx.session.remote().is_some_and(|remote| remote.is_for_any_node()) {
        return Err(NO_NODE);
    }
    Ok(())
}
