//! The question before a step that opens data to clients, and may lose some.

use anyhow::Result;
use quorate_journal::readiness::Memory;

use crate::process::confirm;

/// Shows the losses in any case, and asks unless the operator has agreed with `--yes`.
pub(crate) fn pass(losses: &[String], question: &str, has_agreed: bool) -> Result<()> {
    for loss in losses {
        println!("{loss}");
    }
    if has_agreed || losses.is_empty() { Ok(()) } else { confirm(question) }
}

/// A closed server keeps all keys, whatever its `maxmemory` is.
pub(crate) fn lack_of_memory(primary: &Memory) -> Option<String> {
    let Memory { address, used_bytes, max_bytes } = primary;
    let megabytes = used_bytes.div_ceil(1 << 20);
    (*used_bytes > (*max_bytes)?).then(|| {
        format!("{address} has too little memory for its {megabytes} MiB, and would evict keys or refuse writes. Raise its maxmemory.")
    })
}
