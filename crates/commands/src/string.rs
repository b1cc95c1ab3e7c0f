//! Commands on strings.

pub(crate) mod bounded;
pub(crate) mod compare;
pub(crate) mod get;
pub(crate) mod lcs;
pub(crate) mod many;
pub(crate) mod number;
pub(crate) mod part;
pub(crate) mod set;

use crate::{Group, Spec};

const STRING: Spec = Spec { group: Group::String, ..Spec::BLANK };
