//! The command flags that a script or a function declares for itself.

use std::sync::Arc;

use quorate_commands::{Args, Flags, Special};
use quorate_scripting::{Flags as Declared, ScriptId};

use crate::data::state::Data;
use crate::data::table::Command;

/// The flags of EVAL, EVALSHA and FCALL, changed by the script's first line or by the function's own flags. `None` for
/// other commands, and for scripts without such a line.
pub fn flags_of(data: &Data, command: &Command, args: Args<'_>) -> Option<Flags> {
    let source = match command.spec.special {
        Special::Fcall => {
            return Some(flags_for(data.libraries.library_set().find(args.at(1))?.function().flags));
        }
        Special::Eval => Arc::from(args.at(1)),
        Special::EvalSha => data.scripts.source(&ScriptId::parse(args.at(1))?)?,
        _ => return None,
    };
    quorate_scripting::declared_flags(&source).map(flags_for)
}

fn flags_for(declared: Declared) -> Flags {
    let mut flags = Flags::NO_SCRIPT.and(Flags::SKIP_MONITOR).and(Flags::MOVABLE_KEYS);
    if !declared.no_writes {
        flags = flags.and(Flags::WRITE);
    }
    if !declared.allow_oom && !declared.no_writes {
        flags = flags.and(Flags::DENY_OOM);
    }
    if declared.allow_stale {
        flags = flags.and(Flags::STALE);
    }
    flags
}
