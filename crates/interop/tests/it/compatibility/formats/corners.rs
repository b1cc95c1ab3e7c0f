//! Values at the bounds of each encoding that Redis 7.0 can save. The shared `dataset` adds the functions and a second database.

use quorate_client::Client;
use quorate_interop::Talk;

use super::must;

/// Fills an empty server.
pub(crate) fn fill(client: &mut Client) {
    client.order("MSET string:int8 -7 string:int16 -30000 string:int32 2000000000 string:int64 -9223372036854775808");
    client.order("MSET string:not-int 007 string:embstr short");
    must(client, &[b"SET", b"string:empty", b""]);
    must(client, &[b"SET", b"string:raw", &noise(1, 3000)]);
    must(client, &[b"SET", b"string:compressible", &b"again and again, ".repeat(2000)]);
    must(client, &[b"SET", b"", b"the empty key"]);
    must(client, &[b"SET", &b"a long and repetitive key ".repeat(20), b"x"]);
    must(client, &[b"SET", b"string:large", &noise(2, 1_000_000)]);

    client.must("RPUSH list:small a 1 -1 300 100000 10000000000 b");
    client.fill(100, (0..3000).map(|n| format!("RPUSH list:long {n} element-{n}")));
    client.must("DEBUG quicklist-packed-threshold 200b");
    must(client, &[b"RPUSH", b"list:plain", b"small", &noise(3, 500), b"small", &b"y".repeat(5000)]);
    client.must("DEBUG quicklist-packed-threshold 0");
    client.must("CONFIG SET list-compress-depth 1");
    client.fill(100, (0..3000).map(|n| format!("RPUSH list:compressed the-same-words-again-{n}")));
    client.must("CONFIG SET list-compress-depth 0");

    client.must("SADD set:intset16 1 2 3 -5");
    client.must("SADD set:intset32 1 70000");
    client.must("SADD set:intset64 1 9223372036854775807 -9223372036854775808");
    client.must("SADD set:small a b 17");
    client.fill(100, (0..1000).map(|n| format!("SADD set:table member-{n} {n}")));

    client.must("ZADD zset:listpack 1 one 2.5 two -inf low +inf high 3.14159265358979 pi -0 zero 1e300 huge 17 17");
    client.fill(100, (0..1000).map(|n| format!("ZADD zset:skiplist {}.{n} member-{n}", n * 7 % 13)));
    client.must("ZADD zset:skiplist -inf low inf high 0.1 tenth");

    client.must("HSET hash:listpack field value 12 34 large 12345678901234567890");
    client.fill(100, (0..1000).map(|n| format!("HSET hash:table field-{n} {n} {n} value-{n}")));
    must(client, &[b"HSET", b"hash:long-value", b"field", &noise(4, 100)]);

    client.must("XADD stream:small 1-1 a 1 b 2");
    client.must("XGROUP CREATE stream:empty group $ MKSTREAM");
    for n in 1..1000 {
        client.must(&format!("XADD stream:long {n}-{n} field {n} other value-{n}"));
        if n % 7 == 0 {
            client.must(&format!("XADD stream:long {n}-{} different {n}", n + 1));
        }
    }
    client.must("XDEL stream:long 5-5 6-6 7-8");
    client.must("XGROUP CREATE stream:long first 0");
    client.must("XGROUP CREATE stream:long second 500-0");
    client.must("XGROUP CREATECONSUMER stream:long first idle-consumer");
    client.must("XREADGROUP GROUP first alice COUNT 20 STREAMS stream:long >");
    client.must("XREADGROUP GROUP first bob COUNT 5 STREAMS stream:long >");
    client.must("XREADGROUP GROUP second alice COUNT 3 STREAMS stream:long >");
    client.must("XACK stream:long first 1-1 2-2");
    client.must("XCLAIM stream:long first carol 0 3-3");

    client.must("PEXPIREAT string:raw 4102444800123");
    client.must("PEXPIREAT hash:listpack 4102444800456");
}

/// Bytes without any pattern; the same for equal seeds.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut rng = quorate_stdx::Rng::new(seed);
    (0..len).map(|_| rng.next_u64() as u8).collect()
}
