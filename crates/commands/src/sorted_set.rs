//! Commands on sorted sets.

pub(crate) mod algebra;
mod bounds;
pub(crate) mod pop;
pub(crate) mod random;
pub(crate) mod range;
pub(crate) mod read;
pub(crate) mod remove;
mod reply;
pub(crate) mod write;

use crate::{Group, Spec};

const SORTED_SET: Spec = Spec { group: Group::SortedSet, since: "1.2.0", ..Spec::BLANK };
