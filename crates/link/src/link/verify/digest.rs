//! A fingerprint of a key that is the same in every encoding, and in servers of every make.

use anyhow::Result;
use quorate_formats::{dump, rdb};
use quorate_stdx::UnixMs;
use quorate_values::{Stream, StreamId, ValueRef};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The reply to PEXPIRETIME for a key that never expires.
const NO_EXPIRY: i64 = -1;

/// The digest of parts whose order has a meaning.
fn ordered_digest<P: AsRef<[u8]>>(parts: impl IntoIterator<Item = P>) -> u64 {
    parts.into_iter().fold(0, |digest, part| xxh3_64_with_seed(part.as_ref(), digest))
}

/// `expiry_ms` is the reply to PEXPIRETIME. `None` if nothing of the key lives beyond `horizon`.
pub(super) fn digest(payload: &[u8], expiry_ms: i64, horizon: UnixMs) -> Result<Option<u64>> {
    let value = dump::decode(payload, &rdb::ReadOptions { sanitize: rdb::Sanitize::No, ..Default::default() })?;
    let content = match value.as_ref() {
        ValueRef::Str(text) => Some(match text.to_cow().split_at_checked(16) {
            // PFCOUNT caches its result in the header of a HyperLogLog, also at a standby.
            Some((header, registers)) if header.starts_with(b"HYLL") => ordered_digest([&header[..8], registers]),
            _ => ordered_digest([text.to_cow()]),
        }),
        ValueRef::List(list) => Some(ordered_digest(list.iter().map(|item| item.to_vec()))),
        ValueRef::Set(set) => set.iter().map(|member| ordered_digest([member.to_vec()])).reduce(u64::wrapping_add),
        // Adding zero makes -0 and 0 the same.
        ValueRef::ZSet(zset) => {
            let parts = zset.iter().flat_map(|(member, score)| [member.to_vec(), (score + 0.0).to_le_bytes().into()]);
            Some(ordered_digest(parts))
        }
        ValueRef::Hash(hash) => {
            let fields = hash.iter_all().filter_map(|(field, value)| {
                let at = hash.expiry(&field.to_vec()).unwrap_or(UnixMs(i64::MAX));
                (at > horizon).then(|| ordered_digest([field.to_vec(), value.to_vec(), at.0.to_le_bytes().into()]))
            });
            fields.reduce(u64::wrapping_add)
        }
        ValueRef::Stream(stream) => Some(stream_digest(stream)),
    };
    let Some(content) = content else { return Ok(None) };
    let outlives_horizon = expiry_ms == NO_EXPIRY || expiry_ms > horizon.0;
    if !outlives_horizon {
        return Ok(None);
    }
    let type_name = value.as_ref().type_name();
    Ok(Some(ordered_digest([type_name.as_bytes(), &content.to_le_bytes(), &expiry_ms.to_le_bytes()])))
}

/// The times of consumers are not replicated exactly, so they don't count.
fn stream_digest(stream: &Stream) -> u64 {
    let id = |id: StreamId| [id.ms.to_le_bytes(), id.seq.to_le_bytes()].concat();
    let entries = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| {
        let fields = entry.fields().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]);
        ordered_digest(fields.chain([id(entry.id)]))
    });
    let groups = stream.groups().map(|(name, group)| {
        let pending = group.pending_range(StreamId::MIN, StreamId::MAX);
        let pending = pending.flat_map(|(entry, pending)| [id(entry), group.owner_name(pending).to_vec()]);
        ordered_digest(pending.chain([name.to_vec(), id(group.last_id)]))
    });
    entries.chain(groups).fold(ordered_digest([id(stream.last_id)]), u64::wrapping_add)
}
