//! Finds the scripts of a client session's request that this node lacks, or that other nodes must get.

use quorate_commands::{Args, Special};
use quorate_scripting::ScriptId;

use crate::data::clients::client::Session;
use crate::data::forward::connection::ClientDriver;
use crate::data::scripts::Interpreter;
use crate::data::scripts::cache::Retention;
use crate::data::scripts::functions::options;
use crate::data::table::Command;

/// The scripts of a proxy may take this part of the limit for its clients' buffers.
const PROXY_CACHE_PART: usize = 4;

/// The scripts of a request that this node's cache lacks.
#[derive(Default)]
struct Unknown {
    digests: Vec<Vec<u8>>,
    sources: Vec<Vec<u8>>,
}

impl Unknown {
    fn is_empty(&self) -> bool {
        self.digests.is_empty() && self.sources.is_empty()
    }
}

fn may_have_scripts(command: &Command) -> bool {
    matches!(command.spec.special, Special::Eval | Special::EvalSha | Special::ScriptExists | Special::Exec)
}

/// Whether EVAL has a valid number of keys. Otherwise a server would not keep its script.
fn has_valid_key_count(args: Args<'_>) -> bool {
    let most_keys = args.len() as i64 - 3;
    args.int(2).is_ok_and(|count| (0..=most_keys).contains(&count))
}

/// The scripts that a request names, or the transaction that it runs.
pub(super) fn scripts_of(session: &Session, command: &Command, args: Args<'_>) -> Vec<ScriptId> {
    match command.spec.special {
        Special::EvalSha => args.get(1).and_then(ScriptId::parse).into_iter().collect(),
        Special::Exec => {
            let Some(transaction) = &session.transaction else { return Vec::new() };
            let calls = transaction.queue.iter().filter(|queued| queued.command.spec.special == Special::EvalSha);
            calls.filter_map(|queued| ScriptId::parse(queued.words()[1])).collect()
        }
        _ => Vec::new(),
    }
}

impl ClientDriver<'_> {
    /// Records the use of a request's scripts. Returns false if this node lacks one.
    #[inline]
    pub(super) fn has_scripts(&self, command: &Command, args: Args<'_>) -> bool {
        !may_have_scripts(command) || self.unknown_scripts(command, args).is_empty()
    }

    /// Returns the GATEWAY SCRIPTS that must precede the request.
    #[inline]
    pub(super) fn load_new_scripts(&mut self, command: &Command, args: Args<'_>) -> Option<Vec<Vec<u8>>> {
        if !may_have_scripts(command) {
            return None;
        }
        let mut unknown = self.unknown_scripts(command, args);
        for source in std::mem::take(&mut unknown.sources) {
            let is_valid = self.load_script(&source);
            if is_valid {
                unknown.sources.push(source);
            }
        }
        if unknown.is_empty() {
            return None;
        }
        let head = vec![b"GATEWAY".to_vec(), b"SCRIPTS".to_vec(), unknown.digests.len().to_string().into_bytes()];
        Some([head, unknown.digests, unknown.sources].concat())
    }

    fn unknown_scripts(&self, command: &Command, args: Args<'_>) -> Unknown {
        let mut unknown = Unknown::default();
        match &self.session.transaction {
            Some(transaction) if transaction.is_broken => {}
            Some(transaction) => {
                for queued in transaction.queue.iter().filter(|queued| queued.command.spec.special != Special::None) {
                    self.look_up_scripts(queued.command, Args::new(&queued.words()), &mut unknown);
                }
            }
            None => self.look_up_scripts(command, args, &mut unknown),
        }
        unknown
    }

    fn look_up_scripts(&self, command: &Command, args: Args<'_>, unknown: &mut Unknown) {
        let scripts = &self.data.scripts;
        let (source, digests) = match command.spec.special {
            Special::Eval if has_valid_key_count(args) => (args.get(1), &[][..]),
            Special::ScriptLoad => (args.get(2), &[][..]),
            Special::EvalSha => (None, &args.words()[1..2]),
            Special::ScriptExists => (None, args.from(2)),
            _ => return,
        };
        for digest in digests {
            let Some(id) = ScriptId::parse(digest) else { continue };
            match scripts.cache.get(&id) {
                Some(_) if command.spec.special == Special::ScriptExists => {}
                Some(cached) => scripts.cache.touch(&cached.usage),
                // A proxy may not read the scripts of others. It gives an owner those that it has seen.
                None if self.data.is_proxy() => {}
                None => unknown.digests.push(digest.to_vec()),
            }
        }
        // A proxy keeps a script only after a host has accepted it.
        let Some(source) = source.filter(|_| !self.data.is_proxy()) else { return };
        match scripts.cache.get(&ScriptId::of(source)) {
            Some(cached) => scripts.cache.touch(&cached.usage),
            // Some clients never send a script twice. They must not pay a round trip for each.
            None if scripts.cache.is_full() => scripts.remember(source),
            None if unknown.sources.iter().any(|known| known == source) => {}
            None => unknown.sources.push(source.to_vec()),
        }
    }

    /// Adds a script that runs elsewhere to the cache. The cache of a proxy has a limit.
    pub(super) fn keep_script(&self, source: &[u8], retention: Retention) {
        let cache = &self.data.scripts.cache;
        let id = ScriptId::of(source);
        if let Some(cached) = cache.get(&id) {
            cache.touch(&cached.usage);
        } else if self.data.is_proxy() {
            let has_room = cache.make_room(source.len(), self.data.memory.room.limit() / PROXY_CACHE_PART);
            if !has_room {
                return;
            }
        }
        let _ = cache.add(id, source, retention);
    }

    /// Adds a script to this node's cache. Returns false if it doesn't compile.
    fn load_script(&mut self, source: &[u8]) -> bool {
        let data = self.data;
        let new = || Box::new(Interpreter::new(&data.scripts, options(&data.config.load())));
        self.local.interpreter.get_or_insert_with(new).load(&data.scripts, source, Retention::Evictable).is_ok()
    }
}
