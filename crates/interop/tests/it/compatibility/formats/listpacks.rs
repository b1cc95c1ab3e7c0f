//! Compares our listpacks with those of a live Redis: the same changes must give the same bytes.

use quorate_client::{Client, Reply};
use quorate_interop::{Make, Server, Talk};
use quorate_stdx::Rng;
use quorate_values::Listpack;

use super::must;

/// With these options, a server keeps large hashes in listpacks, and dumps them uncompressed.
const ORACLE: &[&str] =
    &["--rdbcompression", "no", "--hash-max-listpack-entries", "100000", "--hash-max-listpack-value", "1000000"];

/// The listpack in a DUMP payload. `prefix` is the part before it: the type byte, and for a list two more numbers.
fn dumped(client: &mut Client, key: &str, prefix: &[u8]) -> Vec<u8> {
    let Reply::Bulk(payload) = client.reply_to(&["DUMP", key]) else { panic!("{key} is missing") };
    let body = payload[..payload.len() - 10].strip_prefix(prefix).expect("the expected encoding");
    let skip = match body[0] >> 6 {
        0 => 1,
        1 => 2,
        _ => 5,
    };
    body[skip..].to_vec()
}

/// Strings and integers of about every length at which the format changes its form.
fn element(rng: &mut Rng, longest: u64) -> Vec<u8> {
    const BOUNDS: [i64; 13] =
        [127, 128, 4095, 4096, -4096, -4097, 32767, 32768, -32769, 8_388_607, 8_388_608, i64::MAX, i64::MIN];
    let magnitude = rng.below(64);
    let number = (rng.next_u64() >> magnitude) as i64;
    match rng.below(8) {
        0 => number.to_string().into_bytes(),
        1 => number.wrapping_neg().to_string().into_bytes(),
        2 => BOUNDS[rng.below(13) as usize].to_string().into_bytes(),
        3 => format!("0{number}").into_bytes(),
        4 => vec![b'a'; [0, 1, 63, 64, 125, 126, 127, 4095, 4096, 16_377, 16_378, 16_379][rng.below(longest) as usize]],
        _ => (0..rng.below(30)).map(|_| rng.next_u64() as u8).collect(),
    }
}

#[test]
fn a_hash_changed_in_the_same_way_has_the_same_bytes() {
    let Some(redis) = Server::of(Make::Redis, ORACLE) else { return };
    let client = &mut redis.connect();
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut ours = Listpack::new();
        let fields: Vec<Vec<u8>> = (0..20).map(|_| element(&mut rng, 12)).collect();
        let key = format!("hash:{seed}");
        for _ in 0..100 {
            let field = &fields[rng.below(20) as usize];
            let found = ours.find(ours.first(), field, 2);
            if rng.below(4) == 0 {
                must(client, &[b"HDEL", key.as_bytes(), field]);
                if let Some(pos) = found {
                    ours.delete_from(pos, 2);
                }
            } else {
                let value = element(&mut rng, 12);
                must(client, &[b"HSET", key.as_bytes(), field, &value]);
                match found.map(|pos| ours.next(pos).expect("each field has a value")) {
                    Some(pos) => ours.replace(pos, &value),
                    None => _ = ours.insert_all_before(ours.end(), [field.into(), (&value).into()]),
                }
            }
        }
        let theirs = dumped(client, &key, &[16]);
        assert!(ours.as_bytes() == theirs, "seed {seed}: ours {:?}", ours);
        assert_eq!(Listpack::from_bytes(theirs), Ok(ours));
    }
}

#[test]
fn a_list_changed_in_the_same_way_has_the_same_bytes() {
    let Some(redis) = Server::of(Make::Redis, ORACLE) else { return };
    let client = &mut redis.connect();
    for seed in 0..30 {
        let mut rng = Rng::new(seed);
        let mut ours = Listpack::new();
        let key = format!("list:{seed}");
        let key = key.as_bytes();
        for _ in 0..100 {
            let text = element(&mut rng, 7);
            let count = ours.len() as u64;
            let index = if count == 0 { 0 } else { rng.below(2 * count) as i64 - count as i64 };
            match rng.below(8) {
                0 => {
                    must(client, &[b"RPOP", key]);
                    ours.delete(ours.at(-1).unwrap_or(ours.end()));
                }
                1 if count > 0 => {
                    must(client, &[b"LSET", key, index.to_string().as_bytes(), &text]);
                    ours.replace(ours.at(index).expect("in range"), &text);
                }
                2 if count > 0 => {
                    let pivot = ours.get(index).expect("in range").to_vec();
                    must(client, &[b"LINSERT", key, b"AFTER", &pivot, &text]);
                    let first = ours.find(ours.first(), &pivot, 1).expect("it is there");
                    ours.insert_before(ours.next(first).unwrap_or(ours.end()), &text);
                }
                3 => {
                    must(client, &[b"LPUSH", key, &text]);
                    ours.push_front(&text);
                }
                _ => {
                    must(client, &[b"RPUSH", key, &text]);
                    ours.push_back(&text);
                }
            }
        }
        // The payload has one node, which is a listpack.
        let theirs = dumped(client, std::str::from_utf8(key).expect("ASCII"), &[18, 1, 2]);
        assert!(ours.as_bytes() == theirs, "seed {seed}: ours {ours:?}");
    }
}
