//! All users of a server.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;

use crate::rule::is_torn;
use crate::{Terms, User};

/// The user of connections without authentication.
pub const DEFAULT: &[u8] = b"default";

/// All users by name. [`DEFAULT`] always exists. A clone takes constant time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Users(RedBlackTreeMapSync<Arc<[u8]>, Arc<User>>);

/// Whether a user may have this name. White space is not allowed, because it separates the words of a user's line.
pub fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && !is_torn(name)
}

impl Users {
    /// Only the default user, with all permissions.
    pub fn new(terms: Terms<'_>) -> Users {
        let mut users = Users(RedBlackTreeMapSync::default());
        users.insert(User::new_default(terms));
        users
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.0.get(name)
    }

    pub fn default_user(&self) -> &Arc<User> {
        self.get(DEFAULT).expect("the default user can't be removed")
    }

    /// Adds a user, or replaces the one of the same name.
    pub fn insert(&mut self, user: User) {
        self.0.insert_mut(user.name().into(), Arc::new(user));
    }

    /// Removes a user, and returns whether it existed. The default user can't be removed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        name != DEFAULT && self.0.remove_mut(name)
    }

    /// All users, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        self.0.values()
    }

    pub fn len(&self) -> usize {
        self.0.size()
    }

    /// Always false, because the default user always exists.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// One line for each user, as in ACL LIST.
    pub fn lines(&self) -> Vec<Vec<u8>> {
        self.iter().map(|user| user.line()).collect()
    }
}
