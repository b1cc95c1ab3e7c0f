#!/bin/sh
# Compiles the workspace's crates for `cargo xtask`, with clippy (src/ci/build.rs).
#
# The unit tests of a crate are a second copy of it. Optimizing that copy takes longer than running it, unless it has a simulator.
# Cargo's profiles can't give the two copies of one build different levels.
case "$CARGO_PKG_NAME" in
    quorate-cluster | quorate-journal | quorate-redlock | quorate-stdx | quorate-txn | quorate-world) ;;
    *) case " $* " in *" --test "*) set -- "$@" -C opt-level=0 ;; esac ;;
esac
exec "$QUORATE_CLIPPY" "$@"
