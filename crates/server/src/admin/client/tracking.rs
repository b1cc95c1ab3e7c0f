//! CLIENT TRACKING, TRACKINGINFO, CACHING and GETREDIR: see `data/push/tracking.rs`.

use quorate_commands::{Args, CommandError, Outcome};

use crate::admin::reply::{Compound, error};
use crate::data::clients::client::ClientId;
use crate::data::clients::prefixes::Prefixes;
use crate::data::clients::tracking::{Mode, Tracking, redirect};
use crate::data::push::tracking::end;
use crate::data::request::call::{Access, After, Cx};

/// The options of CLIENT TRACKING.
#[derive(Default)]
struct Options {
    redirect: Option<ClientId>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    noloop: bool,
    prefixes: Vec<Box<[u8]>>,
}

const NO_CLIENT: CommandError = CommandError::text("ERR The client ID you want redirect to does not exist");
const CLIENT_ELSEWHERE: CommandError = CommandError::text(
    "ERR That client ID is from another node. Open both connections to the same host, or use RESP3 without REDIRECT",
);

impl Options {
    fn parse(cx: &Cx<'_, '_>, args: Args<'_>) -> Result<Options, CommandError> {
        let mut options = Options::default();
        let mut at = 3;
        while at < args.len() {
            match args.at(at).to_ascii_uppercase().as_slice() {
                b"BCAST" => options.broadcast = true,
                b"OPTIN" => options.opt_in = true,
                b"OPTOUT" => options.opt_out = true,
                b"NOLOOP" => options.noloop = true,
                b"REDIRECT" if at + 1 < args.len() => {
                    at += 1;
                    if options.redirect.is_some() {
                        return Err(CommandError::text("ERR A client can only redirect to a single other client"));
                    }
                    let id = ClientId(args.int(at)? as u64);
                    // The client must exist now. It may still disconnect later.
                    if cx.data.clients.get(id).is_none() {
                        return Err(if cx.data.is_foreign_plain_id(id) { CLIENT_ELSEWHERE } else { NO_CLIENT });
                    }
                    options.redirect = Some(id);
                }
                b"PREFIX" if at + 1 < args.len() => {
                    at += 1;
                    options.prefixes.push(args.at(at).into());
                }
                _ => return Err(CommandError::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }

    /// The mode that the options select. Fails if the client can't change to it from its previous mode.
    fn mode(&self, before: Option<&Tracking>) -> Result<Mode, CommandError> {
        let before = before.map(|tracking| tracking.mode);
        if !self.broadcast && !self.prefixes.is_empty() {
            return Err(CommandError::text("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        if before.is_some_and(|before| (before == Mode::Broadcast) != self.broadcast) {
            return Err(CommandError::text(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it \
                 with a different mode.",
            ));
        }
        if self.broadcast && (self.opt_in || self.opt_out) {
            return Err(CommandError::text("ERR OPTIN and OPTOUT are not compatible with BCAST"));
        }
        if self.opt_in && self.opt_out {
            return Err(CommandError::text("ERR You can't specify both OPTIN mode and OPTOUT mode"));
        }
        if (self.opt_in && before == Some(Mode::OptOut)) || (self.opt_out && before == Some(Mode::OptIn)) {
            return Err(CommandError::text(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it \
                 with a different mode.",
            ));
        }
        Ok(match (self.broadcast, self.opt_in, self.opt_out) {
            (true, ..) => Mode::Broadcast,
            (_, true, _) => Mode::OptIn,
            (_, _, true) => Mode::OptOut,
            _ => Mode::Read,
        })
    }
}

/// The prefixes to add. Fails if one overlaps with another of the same client, because each change would be reported twice.
fn additions(known: Option<&Prefixes>, new: &[Box<[u8]>]) -> Result<Prefixes, CommandError> {
    let text = |new: &[u8], other: &[u8], whose: &str| {
        let new = new.escape_ascii();
        let other = other.escape_ascii();
        error(format!(
            "Prefix '{new}' overlaps with {whose} prefix '{other}'. Prefixes for a single client must not overlap."
        ))
    };
    let mut added = Prefixes::default();
    for prefix in new {
        if let Some(other) = known.and_then(|known| known.overlap(prefix)) {
            return Err(text(prefix, other, "an existing"));
        }
        if let Some(earlier) = added.overlap(prefix) {
            return Err(text(earlier, prefix, "another provided"));
        }
        added.insert(prefix);
    }
    if added.is_empty() && known.is_none_or(Prefixes::is_empty) {
        added.insert(b"");
    }
    Ok(added)
}

pub(super) fn tracking(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let options = Options::parse(cx, args)?;
    if !super::on_or_off(args, 2)? {
        end(cx.data, &mut cx.session);
        return cx.ok();
    }
    let before = cx.session.tracking.as_deref();
    let mode = options.mode(before)?;
    let mut added = Prefixes::default();
    if mode == Mode::Broadcast {
        added = additions(before.map(|tracking| &tracking.prefixes), &options.prefixes)?;
        if !cx.local.published.broadcasts {
            // Every thread must report its changes before this client gets its reply.
            let Access::Exclusive(_) = cx.access else {
                cx.local.after_command = After::Again;
                return Ok(());
            };
            cx.data.publish(|published| published.broadcasts = true);
        }
    }
    let has_sent_caching = before.is_some_and(|tracking| tracking.has_sent_caching);
    let mut prefixes = cx.session.tracking.take().map(|tracking| tracking.prefixes).unwrap_or_default();
    for prefix in added.iter() {
        prefixes.insert(prefix);
    }
    let redirect = options.redirect;
    let noloop = options.noloop;
    let queue = cx.data.trackers.begin(cx.client.id, cx.client.worker, &added);
    cx.session.tracking = Some(Box::new(Tracking {
        mode,
        redirect,
        is_redirect_broken: false,
        noloop,
        has_sent_caching,
        prefixes,
        queue,
    }));
    cx.ok()
}

pub(super) fn caching(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let Some(tracking) = &mut cx.session.tracking else {
        return Err(CommandError::text(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    };
    let choices = [("YES", ("YES", "OPTIN", Mode::OptIn)), ("NO", ("NO", "OPTOUT", Mode::OptOut))];
    let (word, option, mode) = args.choice(2, &choices).ok_or(CommandError::Syntax)?;
    if tracking.mode != mode {
        return Err(error(format!("CLIENT CACHING {word} is only valid when tracking is enabled in {option} mode.")));
    }
    tracking.has_sent_caching = true;
    cx.ok()
}

pub(super) fn getredir(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    cx.int(redirect(cx.session.tracking.as_deref()))
}

pub(super) fn trackinginfo(cx: &mut Cx<'_, '_>, _: Args<'_>) -> Outcome {
    let tracking = cx.session.tracking.as_deref();
    let mut flags = vec![if tracking.is_some() { "on" } else { "off" }];
    let mut prefixes = Vec::new();
    if let Some(tracking) = tracking {
        let (mode, caching) = match tracking.mode {
            Mode::Read => (None, ""),
            Mode::OptIn => (Some("optin"), "caching-yes"),
            Mode::OptOut => (Some("optout"), "caching-no"),
            Mode::Broadcast => (Some("bcast"), ""),
        };
        flags.extend(mode);
        if tracking.has_sent_caching {
            flags.push(caching);
        }
        if tracking.noloop {
            flags.push("noloop");
        }
        if tracking.is_redirect_broken {
            flags.push("broken_redirect");
        }
        prefixes.extend(tracking.prefixes.iter().map(<[u8]>::to_vec));
    }
    let id = redirect(tracking);
    let mut reply = cx.reply();
    reply.map(3);
    reply.field("flags").set(flags.len());
    for flag in &flags {
        reply.bulk(flag.as_bytes());
    }
    reply.field("redirect").int(id);
    reply.field("prefixes").strings(&prefixes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_prefix_of_a_client_begins_with_another() {
        let boxed = |names: &[&str]| names.iter().map(|name| name.as_bytes().into()).collect::<Vec<Box<[u8]>>>();
        let text = |known: &[&str], new: &[&str]| {
            let mut prefixes = Prefixes::default();
            for prefix in known {
                prefixes.insert(prefix.as_bytes());
            }
            additions(Some(&prefixes), &boxed(new)).err().map(|error| error.to_string())
        };
        assert_eq!(text(&["a", "b"], &["c", "d"]), None);
        let same = "Prefixes for a single client must not overlap.";
        let given = format!("ERR Prefix 'ab' overlaps with another provided prefix 'a'. {same}");
        assert_eq!(text(&[], &["ab", "a"]), Some(given));
        let existing = format!("ERR Prefix 'a' overlaps with an existing prefix 'ab'. {same}");
        assert_eq!(text(&["ab"], &["a"]), Some(existing));
        assert!(text(&[""], &["a"]).is_some());
    }
}
