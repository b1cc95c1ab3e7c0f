//! Tests configuration files. Any text is a configuration or an error. A rewritten configuration must be accepted, and
//! another rewrite must not change it.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_config::shared::SharedSettings;
use quorate_config::{Mode, Scope, Source, UserLines, load, rewritten};

fuzz_target!(|text: &[u8]| {
    if let Ok(shared) = SharedSettings::parse(text) {
        assert_eq!(SharedSettings::parse(&shared.text()).map(|again| again.text()), Ok(shared.text()));
    }
    // An `include` would read files of this machine, so the run could not be repeated.
    if text.to_ascii_lowercase().windows(7).any(|word| word == b"include") {
        return;
    }
    let _ = load(Mode::Sentinel, &[Source::Text(text.to_vec())]);
    let Ok(loaded) = load(Mode::Server, &[Source::Text(text.to_vec())]) else { return };
    let once = rewritten(text, &loaded.config, Scope::Changed, UserLines::default());
    let again = load(Mode::Server, &[Source::Text(once.clone())]).expect("a rewritten configuration is accepted");
    let twice = rewritten(&once, &again.config, Scope::Changed, UserLines::default());
    assert_eq!(String::from_utf8_lossy(&once), String::from_utf8_lossy(&twice));
});
