//! Commands on lists.

pub(crate) mod edit;
pub(crate) mod pop;
pub(crate) mod push;
pub(crate) mod read;
pub(crate) mod transfer;

use quorate_values::list::End;

use crate::{Args, CommandError, Group, Spec};

const LIST: Spec = Spec { group: Group::List, ..Spec::BLANK };

/// Parses LEFT or RIGHT at `index`.
pub(crate) fn end(args: Args<'_>, index: usize) -> Result<End, CommandError> {
    if args.is(index, "LEFT") {
        Ok(End::Front)
    } else if args.is(index, "RIGHT") {
        Ok(End::Back)
    } else {
        Err(CommandError::Syntax)
    }
}
