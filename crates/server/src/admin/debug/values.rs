//! DEBUG OBJECT and similar subcommands: the memory layout of a value or of a database.

use std::fmt::Write as _;

use quorate_commands::{Args, CommandError, Outcome};
use quorate_keyspace::{Db, Record, idle_seconds};
use quorate_values::{HashView, Listpack, NodeRef, SetView, ValueRef, ZSetView, size_class};

use crate::admin::reply::error;
use crate::data::request::call::Cx;
use crate::data::request::dispatch::bad_subcommand;
use crate::os::log;

/// Calls `work` with the entry of a key.
fn look<R>(
    cx: &mut Cx<'_, '_>,
    key: &[u8],
    work: impl FnOnce(&Record) -> Result<R, CommandError>,
) -> Result<R, CommandError> {
    let db = cx.session.db;
    let view = cx.access.exclusive().view(cx.scope);
    view.peek_raw(db, key).ok_or(CommandError::NoSuchKey).and_then(work)
}

/// DEBUG OBJECT key
pub(super) fn object(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(bad_subcommand(args));
    }
    let now = cx.scope.now;
    let options = crate::persist::write_options(&cx.data.config.load());
    let limits = cx.local.published.settings.limits;
    let text = look(cx, args.at(2), |entry| {
        let mut payload = Vec::new();
        quorate_formats::dump::encode(&mut payload, entry.value(), &options);
        let idle = idle_seconds(entry.access(), now);
        let mut text = format!(
            "Value at:{:p} refcount:1 encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{idle}",
            std::ptr::from_ref(entry),
            entry.encoding(),
            // Without the type at the beginning and the footer.
            payload.len() - 1 - FOOTER,
            entry.access() & 0xff_ffff,
        );
        if let ValueRef::List(list) = entry.value() {
            let (nodes, bytes) =
                list.nodes().fold((0usize, 0), |(nodes, bytes), node| (nodes + 1, bytes + node_bytes(node)));
            // Writing to a string can't fail.
            let _ = write!(
                text,
                " ql_nodes:{nodes} ql_avg_node:{:.2} ql_listpack_max:{} ql_compressed:0 ql_uncompressed_size:{bytes}",
                list.len() as f64 / nodes.max(1) as f64,
                limits.list_max_listpack_size,
            );
        }
        Ok(text)
    })?;
    cx.simple(&text)
}

/// Length of a payload's footer in bytes: version and checksum.
const FOOTER: usize = 2 + 8;

fn node_bytes(node: NodeRef<'_>) -> usize {
    match node {
        NodeRef::Packed(pack) => pack.byte_len(),
        NodeRef::Plain(element) => element.len(),
    }
}

/// Appends a description of a listpack and its elements.
fn describe(text: &mut String, pack: &Listpack) {
    // Writing to a string can't fail.
    let _ = writeln!(text, "{{total bytes {}}} {{num entries {}}}", pack.byte_len(), pack.len());
    for (index, item) in pack.iter().enumerate() {
        let _ = writeln!(text, "{index}: {}", item.to_vec().escape_ascii());
    }
}

/// DEBUG LISTPACK key
pub(super) fn listpack(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let text = look(cx, args.at(2), |entry| {
        let pack = match entry.value() {
            ValueRef::Hash(hash) if let HashView::Listpack(pack) = hash.view() => pack,
            ValueRef::Set(set) if let SetView::Listpack(pack) = set.view() => pack,
            ValueRef::ZSet(zset) if let ZSetView::Listpack(pack) = zset.view() => pack,
            _ => return Err(CommandError::text("ERR Not a listpack encoded object.")),
        };
        let mut text = "Listpack:\n".to_owned();
        describe(&mut text, pack);
        Ok(text)
    })?;
    log::notice(text.trim_end());
    cx.simple("Listpack structure printed on stdout")
}

/// DEBUG QUICKLIST key [0|1]
pub(super) fn quicklist(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let full = args.get(3).is_some_and(|level| level == b"1");
    let text = look(cx, args.at(2), |entry| {
        let ValueRef::List(list) = entry.value() else {
            return Err(CommandError::text("ERR Not a quicklist encoded object."));
        };
        // Writing to a string can't fail.
        let mut text = format!("Quicklist: {{count: {}}}\n", list.len());
        for (index, node) in list.nodes().enumerate() {
            let _ = writeln!(text, "{{quicklist node({index})}} {{bytes: {}}}", node_bytes(node));
            match node {
                NodeRef::Packed(pack) if full => describe(&mut text, pack),
                NodeRef::Plain(element) if full => {
                    let _ = writeln!(text, "{}", element.escape_ascii());
                }
                NodeRef::Packed(_) | NodeRef::Plain(_) => {}
            }
        }
        Ok(text)
    })?;
    log::notice(text.trim_end());
    cx.simple("Quicklist structure printed on stdout")
}

/// DEBUG SDSLEN key: the sizes of a key and of its string. A string is stored within its entry, so it never has spare
/// room.
pub(super) fn string_sizes(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let text = look(cx, args.at(2), |entry| match entry.value() {
        ValueRef::Str(string) => {
            let key = entry.key().len();
            let value = string.text_len();
            Ok(format!(
                "key_sds_len:{key}, key_sds_avail:0, key_zmalloc: {}, val_sds_len:{value}, val_sds_avail:0, val_zmalloc: {}",
                size_class(key),
                size_class(value)
            ))
        }
        _ => Err(CommandError::text("ERR Not an sds encoded string.")),
    })?;
    cx.simple(&text)
}

/// DEBUG HTSTATS db
pub(super) fn table_of_database(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let number = args.int(2)?;
    let databases = cx.data.space.databases();
    let db = u16::try_from(number).ok().filter(|number| usize::from(*number) < databases).map(Db);
    let db = db.ok_or(CommandError::text("ERR Out of range database"))?;
    let keys = cx.data.space.len(db);
    let volatile = cx.data.space.volatile(db);
    cx.text(format!("[Dictionary HT]\n{}[Expires HT]\n{}", table_text(keys, None), table_text(volatile, None)))
}

/// DEBUG HTSTATS-KEY key
pub(super) fn table_of_key(cx: &mut Cx<'_, '_>, args: Args<'_>) -> Outcome {
    let text = look(cx, args.at(2), |entry| {
        let value = entry.value();
        match value {
            ValueRef::Set(set) if matches!(set.view(), SetView::Table(_)) => {}
            ValueRef::Hash(hash) if matches!(hash.view(), HashView::Table(_)) => {}
            ValueRef::ZSet(zset) if zset.encoding() == "skiplist" => {}
            _ => return Err(error("The value stored at the specified key is not represented using an hash table")),
        }
        Ok(table_text(value.elements(), Some(value.heap_bytes())))
    })?;
    cx.text(text)
}

/// Describes a hash table. Tables here grow piece by piece, so there is never a second table, and they have no chains.
fn table_text(elements: usize, bytes: Option<usize>) -> String {
    let figures = match (elements, bytes) {
        (0, _) => "No stats available for empty dictionaries".to_owned(),
        (_, None) => format!(" number of elements: {elements}"),
        (_, Some(bytes)) => format!(" number of elements: {elements}\n bytes: {bytes}"),
    };
    format!("Hash table 0 stats (main hash table):\n{figures}\n")
}
