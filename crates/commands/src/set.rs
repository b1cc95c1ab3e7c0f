//! Commands on sets.

pub(crate) mod algebra;
pub(crate) mod random;
pub(crate) mod read;
pub(crate) mod write;

use crate::{Group, Spec};

const SET: Spec = Spec { group: Group::Set, ..Spec::BLANK };
