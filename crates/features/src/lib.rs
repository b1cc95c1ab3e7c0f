//! Gives small, widely used dependencies the same features in every build. It has no code.
//!
//! Cargo unites the features that the selected packages ask for. So `cargo test -p NAME` would get fewer features than a build of
//! the workspace, and compile these dependencies again, with everything above them. The tests of each crate depend on this one
//! instead. Cargo's `resolver.feature-unification` will replace it when that is stable.

#![forbid(unsafe_code)]
