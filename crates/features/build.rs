//! Does nothing. Cargo only applies the features of build dependencies if a package has a build script.

fn main() {}
