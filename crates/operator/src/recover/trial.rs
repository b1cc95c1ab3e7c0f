//! Tries a write in each shard. `cluster_state:ok` does not show that a sync set lets its primary lead.

use anyhow::{Context as _, Result, bail};

use crate::cluster_view::{ClusterView, Member};
use crate::terminal::await_that;

/// Names whose slots are asked for at once.
const BATCH: usize = 256;
/// So many names reach every slot.
const NAMES_MAX: usize = 1 << 20;

/// Waits until each primary with slots has acknowledged a write.
pub(super) fn await_writes(cluster: &mut ClusterView) -> Result<()> {
    let mut last_refusal = String::new();
    let waited = await_that("each shard to take a write", || {
        cluster.refresh()?;
        for primary in cluster.members.iter_mut().filter(|member| !member.reported.slots.is_empty()) {
            if let Some(refusal) = try_write(primary)? {
                last_refusal = format!("\n{} answers: {refusal}", primary.address);
                return Ok(false);
            }
        }
        Ok(true)
    });
    waited.map_err(|error| anyhow::anyhow!("{error:#}{last_refusal}"))
}

/// Sets a key that does not exist, and deletes it. Returns the error of a primary that takes no writes.
fn try_write(primary: &mut Member) -> Result<Option<String>> {
    let key = key_of(primary)?;
    let reply = primary.node.ask(&["SET", &key, "", "NX", "PX", "1000"])?;
    match reply.error() {
        // These concern the login, the memory, a standby or a slot that moves, and no recovery would end them.
        Some(error) if ["NOPERM", "OOM", "READONLY", "ASK"].iter().any(|word| error.starts_with(word)) => {
            println!("[WARNING] No write could be tried at {}: {error}", primary.address);
            Ok(None)
        }
        Some(error) => Ok(Some(error.to_string())),
        None if reply.text() == "OK" => {
            primary.node.ask(&["DEL", &key])?;
            Ok(None)
        }
        None => Ok(Some(format!("the key {key} exists"))),
    }
}

/// A key in one of the slots of this primary.
fn key_of(primary: &mut Member) -> Result<String> {
    for first in (0..NAMES_MAX).step_by(BATCH) {
        let keys = Vec::from_iter((first..first + BATCH).map(|number| format!("quorate:recover:{number}")));
        let ask = |key: &String| vec![b"CLUSTER".to_vec(), b"KEYSLOT".to_vec(), key.clone().into_bytes()];
        let slots = primary.node.call_all(&Vec::from_iter(keys.iter().map(ask)))?;
        for (key, slot) in keys.into_iter().zip(slots) {
            let slot =
                slot.integer().and_then(|slot| u16::try_from(slot).ok()).filter(|slot| *slot < quorate_stdx::SLOTS);
            if primary.reported.slots.has(slot.context("CLUSTER KEYSLOT returns no slot")?) {
                return Ok(key);
            }
        }
    }
    bail!("found no key for the slots of {}; try a write yourself", primary.address)
}
