//! The size limits up to which values keep their compact encodings.

use quorate_values::Limits;
use quorate_values::stream::Window;

use crate::config::Config;
use crate::declaration::row;
use crate::quantity::{INT, LONG, decimal, memory};
use crate::spec::{Flags, Form, How, Lines, Refusal, Spec, kept, special};

#[derive(Debug, Clone, PartialEq)]
pub struct Encodings {
    pub limits: Limits,
}

impl Default for Encodings {
    fn default() -> Encodings {
        Encodings { limits: Limits { hash_max_listpack_entries: 512, ..Limits::default() } }
    }
}

const COUNT: crate::quantity::Bounds = decimal(0, LONG);
const SIZE: crate::quantity::Bounds = memory(0, LONG);

pub(super) static TABLE: &[Spec] = &[
    row!(encodings.limits.hash_max_listpack_entries, number("hash-max-listpack-entries", COUNT))
        .also(&["hash-max-ziplist-entries"])
        .takes("fields")
        .means("A hash with more fields leaves its compact encoding."),
    row!(encodings.limits.hash_max_listpack_value, number("hash-max-listpack-value", SIZE))
        .also(&["hash-max-ziplist-value"])
        .means("A hash with a longer field or value leaves its compact encoding."),
    row!(encodings.limits.list_max_listpack_size, number("list-max-listpack-size", decimal(i32::MIN as i128, INT)))
        .also(&["list-max-ziplist-size"])
        .takes("elements")
        .means("The most elements in one node of a list. -1 to -5 limit its size instead: to 4, 8, 16, 32 or 64 KiB."),
    kept(
        "list-compress-depth",
        Form::Number(decimal(0, INT)),
        "0",
        "inner nodes of long lists are never compressed in memory",
    ),
    row!(encodings.limits.set_max_intset_entries, number("set-max-intset-entries", COUNT))
        .takes("members")
        .means("A set of integers with more members leaves its compact encoding."),
    row!(encodings.limits.set_max_listpack_entries, number("set-max-listpack-entries", COUNT))
        .takes("members")
        .means("A set of strings with more members leaves its compact encoding."),
    special(
        "set-max-listpack-value",
        |c| c.encodings.limits.set_max_listpack_value.to_string().into_bytes(),
        set_value_of_sets,
        Lines::Words,
    )
    .takes("0 or more bytes")
    .means("A set with a longer member leaves its compact encoding."),
    row!(encodings.limits.zset_max_listpack_entries, number("zset-max-listpack-entries", COUNT))
        .also(&["zset-max-ziplist-entries"])
        .takes("members")
        .means("A sorted set with more members leaves its compact encoding."),
    row!(encodings.limits.zset_max_listpack_value, number("zset-max-listpack-value", SIZE))
        .also(&["zset-max-ziplist-value"])
        .means("A sorted set with a longer member leaves its compact encoding."),
    row!(encodings.limits.hll_sparse_max_bytes, number("hll-sparse-max-bytes", SIZE))
        .means("A larger HyperLogLog changes to the dense encoding of 12 KiB."),
    row!(encodings.limits.stream_node_max_bytes, number("stream-node-max-bytes", SIZE))
        .means("The size of one node of a stream. 0 is no limit."),
    row!(encodings.limits.stream_node_max_entries, number("stream-node-max-entries", COUNT))
        .takes("entries")
        .means("The most entries in one node of a stream. 0 is no limit."),
    row!(
        encodings.limits.stream_idmp.seconds,
        number("stream-idmp-duration", decimal(1, *Window::SECONDS.end() as i128))
    )
    .later()
    .takes("seconds")
    .means("The time for which a stream remembers an ID of XADD IDMP, unless XCFGSET sets another."),
    row!(encodings.limits.stream_idmp.ids, number("stream-idmp-maxsize", decimal(1, *Window::IDS.end() as i128)))
        .later()
        .takes("IDs")
        .means(
            "The most IDs of XADD IDMP that a stream remembers for each producer, unless XCFGSET sets another number.",
        ),
    kept("hash-seed", Form::Text, "", "each process draws its own seed, so that clients can't prepare colliding keys")
        .is(Flags::IMMUTABLE)
        .later(),
    kept("array-slice-size", Form::Number(decimal(256, 65536)), "4096", NO_ARRAYS).later(),
    kept("array-sparse-kmax", Form::Number(decimal(0, 256)), "10", NO_ARRAYS).later(),
    kept("array-sparse-kmin", Form::Number(decimal(0, 256)), "5", NO_ARRAYS).later(),
    kept("key-memory-histograms", Form::Switch, "no", "INFO has no histograms of the sizes of keys").later(),
    kept("vset-force-single-threaded-execution", Form::Switch, "no", "there are no vector sets").later(),
    kept("activerehashing", Form::Switch, "yes", "each slot has its own small table, which grows in steps"),
    kept("hash-min-template-entries", Form::Number(decimal(0, LONG)), "0", NO_TEMPLATES).later(),
    kept("hash-max-template-entries", Form::Number(decimal(0, LONG)), "0", NO_TEMPLATES).later(),
    kept("hash-rdb-load-min-template-entries", Form::Number(decimal(0, LONG)), "0", NO_TEMPLATES).later(),
    kept("hash-rdb-load-max-template-entries", Form::Number(decimal(0, LONG)), "0", NO_TEMPLATES).later(),
    kept("hash-rdb-load-template-disassembly-threshold", Form::Number(decimal(0, LONG)), "0", NO_TEMPLATES).later(),
];

const NO_TEMPLATES: &str = "each hash has its own field names";

const NO_ARRAYS: &str = "there are no arrays";

/// Redis and Valkey take no units here, so CONFIG REWRITE writes none. Earlier versions of Quorate did.
fn set_value_of_sets(config: &mut Config, arguments: &[&[u8]], _: How) -> Result<(), Refusal> {
    let &[argument] = arguments else { return Err("wrong number of arguments".into()) };
    let size = COUNT.parse(argument).or_else(|refusal| match argument {
        [_, .., b'b'] => SIZE.parse(argument).map_err(|_| refusal),
        _ => Err(refusal),
    })?;
    config.encodings.limits.set_max_listpack_value = size as usize;
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::{Mode, Scope, Source, UserLines, load, rewritten};

    #[test]
    fn the_size_in_sets_is_written_without_a_unit() {
        let config = |text: &[u8]| load(Mode::Server, &[Source::Text(text.to_vec())]).unwrap().config;
        let sizes = config(b"set-max-listpack-value 2kb\nhash-max-listpack-value 2kb");
        let written = rewritten(b"set-max-listpack-value 1", &sizes, Scope::Changed, UserLines::default());
        let written = String::from_utf8(written).unwrap();
        assert!(written.contains("set-max-listpack-value 2048\n"), "{written}");
        assert!(written.contains("hash-max-listpack-value 2kb\n"), "{written}");
    }
}
