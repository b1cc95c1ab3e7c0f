//! Logs the receipts of a remote session's requests together with their effects. `quorate_gateway::Recorder` has their form.

use quorate_commands::Args;
use quorate_keyspace::{Db, KeyView};

use quorate_gateway::{Follows, Recorder};

use crate::data::clients::client::Session;
use crate::data::push::message_log;
use crate::data::request::call::{Local, log_effects, log_notices, log_with_records};
use crate::data::state::Data;

/// A buffer for receipts keeps at most this much memory, in bytes.
const KEPT_BYTES: usize = 64 << 10;

/// A command that has its reply.
pub struct Answered<'a> {
    pub db: Db,
    pub args: Args<'a>,
    /// The request as it came; `None` if it has to be encoded again.
    pub raw: Option<&'a [u8]>,
    pub reply: &'a [u8],
}

/// As [`log_effects`], with a receipt before the effects.
pub fn log_command(
    data: &Data,
    view: &mut KeyView<'_>,
    local: &mut Local,
    recorder: &mut Recorder,
    command: &Answered<'_>,
) {
    let Answered { db, args, raw, reply } = *command;
    let is_verbatim = local.effects.is_verbatim();
    let has_effects = is_verbatim || local.effects.recorded().len() > 0;
    // Only reads run behind a gap. Their effects, such as the cached count of PFCOUNT, may be repeated.
    if !has_effects || !recorder.takes_write() || !data.replog.is_on() {
        log_effects(data, view, local, db, args, raw);
        return;
    }
    if view.has_notices() {
        log_notices(data, view, local);
    }
    local.stats.dirty.add(local.effects.dirty() as i64);
    recorder.write(reply, Follows::Effects, &mut local.receipt);
    log_with_records(data, view, local, db, args, raw);
    local.receipt.clear();
    local.receipt.shrink_to(KEPT_BYTES);
}

/// Makes the receipt of a transaction or script, which `log_total_effects` must log next.
#[inline]
pub fn prepare_total(session: &mut Session, local: &mut Local, reply: &[u8]) {
    if let Some(recorder) = session.recorder()
        && recorder.takes_write()
    {
        if local.total_effects.recorded().len() > 0 {
            recorder.write(reply, Follows::Effects, &mut local.receipt);
        } else if !local.messages.is_empty() {
            recorder.write(reply, Follows::Nothing, &mut local.receipt);
        }
    }
}

/// Logs a request that only publishes, with its receipt. Its messages wait for the commit, so no subscriber gets one twice.
pub fn log_message(data: &Data, local: &mut Local, recorder: &mut Recorder, reply: &[u8]) {
    // During a handover, the log must stand still.
    if data.replog.is_on() && !local.published.handover {
        recorder.write(reply, Follows::Nothing, &mut local.receipt);
        message_log::append_alone(data, &mut local.messages, &local.receipt);
        local.receipt.clear();
    } else {
        recorder.note_gap();
    }
}
