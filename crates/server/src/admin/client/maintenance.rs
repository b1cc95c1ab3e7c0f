//! CLIENT MAINT_NOTIFICATIONS: lets a client listen to maintenance notifications.

use quorate_commands::{Args, CommandError, Outcome};
use quorate_resp::Protocol;

use crate::data::clients::client::Endpoint;
use crate::data::request::call::Cx;

pub(super) fn maint_notifications(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let on = super::on_or_off(args, 2)?;
    let endpoint = match args.len() {
        3 => Endpoint::Ip,
        5 if args.is(3, "MOVING-ENDPOINT-TYPE") => Endpoint::named(args.at(4)).ok_or(CommandError::text(
            "ERR Unknown moving-endpoint-type: use internal-ip, external-ip, internal-fqdn, external-fqdn or none",
        ))?,
        _ => return Err(CommandError::Syntax),
    };
    if on && cx.session.protocol != Protocol::Resp3 {
        return Err(CommandError::text("ERR Maintenance notifications need RESP3: send HELLO 3 first"));
    }
    cx.data.maintenance.listen(&mut cx.session, on.then_some(endpoint));
    cx.ok()
}
