//! Commands on lists.

pub(crate) mod edit;
pub(crate) mod pop;
pub(crate) mod push;
pub(crate) mod read;
pub(crate) mod transfer;

use quorate_values::list::End;

use crate::{Args, CommandError, Group, Outcome, Spec};

const LIST: Spec = Spec { group: Group::List, ..Spec::BLANK };
const ENDS: [(&str, End); 2] = [("LEFT", End::Front), ("RIGHT", End::Back)];

/// Parses LEFT or RIGHT at `index`.
pub(crate) fn end(args: Args<'_>, index: usize) -> Outcome<End> {
    args.choice(index, &ENDS).ok_or(CommandError::Syntax)
}
