//! Commands on keys of any type.

pub(crate) mod cursor;
pub(crate) mod dump;
pub(crate) mod expire;
pub(crate) mod object;
pub(crate) mod place;
pub(crate) mod read;
pub(crate) mod remove;
pub(crate) mod scan;
pub(crate) mod sort;
pub(crate) mod ttl;

use crate::{Group, Spec};

const GENERIC: Spec = Spec { group: Group::Generic, ..Spec::BLANK };
/// Redis counts some commands on keys to this group, which implies no ACL category.
const SERVER: Spec = Spec { group: Group::Server, categories: &["keyspace"], ..Spec::BLANK };
