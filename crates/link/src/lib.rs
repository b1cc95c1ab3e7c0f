//! `quorate backup` and `quorate link`.
