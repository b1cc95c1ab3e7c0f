//! The feeds that a primary sends.

pub(crate) mod sender;
#[cfg(test)]
mod tests;
