//! Draws one of several things with a seeded generator.

use quorate_stdx::Rng;

/// # Panics
/// If there are no things.
pub fn one_of<T: Copy>(rng: &mut Rng, things: &[T]) -> T {
    things[rng.below(things.len() as u64) as usize]
}

/// Like [`one_of`], and removes the thing.
pub(crate) fn take_one<T>(rng: &mut Rng, things: &mut Vec<T>) -> T {
    things.swap_remove(rng.below(things.len() as u64) as usize)
}
