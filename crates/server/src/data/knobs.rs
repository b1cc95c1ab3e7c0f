//! Switches for tests, which DEBUG sets and other parts of the server obey.

use std::sync::atomic::AtomicBool;

/// The switches of DEBUG that other parts of the server obey.
pub struct Knobs {
    /// Whether expired keys are removed in the background (SET-ACTIVE-EXPIRE).
    pub active_expire: AtomicBool,
    /// Whether periodic work is paused (PAUSE-CRON).
    pub cron_paused: AtomicBool,
    /// Whether checksums of RDB files and RESTORE payloads are ignored (SET-SKIP-CHECKSUM-VALIDATION).
    pub skip_checksums: AtomicBool,
    /// Whether scripts may call commands that are forbidden in scripts (SET-DISABLE-DENY-SCRIPTS).
    pub disable_deny_scripts: AtomicBool,
}

impl Default for Knobs {
    fn default() -> Knobs {
        Knobs {
            active_expire: AtomicBool::new(true),
            cron_paused: AtomicBool::new(false),
            skip_checksums: AtomicBool::new(false),
            disable_deny_scripts: AtomicBool::new(false),
        }
    }
}
