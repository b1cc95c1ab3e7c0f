//! GATEWAY PROXY: the login of a proxy. `data/forward/proxied.rs` serves its link.

use quorate_commands::{Args, CommandError, Outcome};
use quorate_gateway::{LayoutNode, PROXY_PASSWORDS_MAX, PROXY_VERSION, ProxyLogin};
use quorate_resp::encode_request;

use crate::admin::connection::let_in;
use crate::data::clients::client::{Blocked, Kind, NodeLogin, Peer};
use crate::data::clients::client_port::Detour;
use crate::data::forward::login::has_proxy_password;
use crate::data::mailbox::ThreadMessage;
use crate::data::request::call::Cx;

/// The place of the argument that names the node at the far end of a detour. It is empty for a link to this node.
const NODE: usize = 3;

/// GATEWAY PROXY version node user password [password ...]
pub(super) fn open(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.at(2) != PROXY_VERSION {
        return Err(CommandError::text(
            "ERR This host doesn't know that version of the proxy. Upgrade the hosts first",
        ));
    }
    let (Peer::Inet { local, .. }, Kind::Normal) = (cx.session.peer.clone(), cx.session.kind) else {
        return Err(CommandError::Syntax);
    };
    if !cx.data.is_clustered {
        return Err(CommandError::text("ERR A proxy needs a cluster of Quorate, such as the one of quorate init"));
    }
    let passwords = args.from(5).iter().take(PROXY_PASSWORDS_MAX).map(|password| password.to_vec()).collect();
    let login = ProxyLogin { user: args.at(4).to_vec(), passwords };
    log_in(cx, args.at(0), &login)?;
    if cx.session.permit.is_none() {
        return Err(CommandError::text("ERR max number of clients reached"));
    }
    if args.at(NODE).is_empty() {
        cx.session.node_login = NodeLogin::Proxy(Box::new(login));
        cx.ok()?;
    } else {
        let layout = cx.data.drivers().layout(local.ip(), cx.session.socket.is_encrypted());
        let mut nodes = layout.nodes.iter().map(LayoutNode::address);
        let Some(node) = nodes.find(|node| node.unbracketed().as_bytes() == args.at(NODE)) else {
            return Err(CommandError::text("ERR A detour leads only to a node of this cluster"));
        };
        let mut words = args.words().to_vec();
        words[NODE] = b"";
        let mut login_request = Vec::new();
        encode_request(&mut login_request, &words);
        cx.session.node_login = NodeLogin::Detour(Box::new(Detour { node, login_request }));
    }
    // The next bytes are frames, and no requests.
    cx.session.blocked = Some(Blocked::OnLink);
    cx.data.send_to_worker(cx.client.worker, ThreadMessage::Link(cx.client.id));
    Ok(())
}

/// During a change of the password, the proxy doesn't know which of its passwords is valid here.
fn log_in(cx: &mut Cx<'_, '_>, command_name: &[u8], login: &ProxyLogin) -> Outcome {
    // A host that lacks the users can't judge the logins of clients.
    let server = cx.server();
    if !server.shared.is_blank(server) && has_proxy_password(&cx.data.config.load(), login) {
        return Ok(());
    }
    let user = cx.local.published.users.get(&login.user);
    let valid = login.passwords.iter().find(|password| user.is_some_and(|user| user.lets_in(password)));
    let_in(cx, command_name, &login.user, valid.unwrap_or(&login.passwords[0]))
}
