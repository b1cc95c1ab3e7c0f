//! Tests the parser of requests. However the input is split, the requests or the error must be the same. `find_whole`
//! must find the same requests as the parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use quorate_resp::{Limits, Parsed, RequestParser, find_whole};

fn read(input: &[u8], piece: usize, limits: &Limits) -> (Vec<Vec<Vec<u8>>>, Option<String>) {
    let mut parser = RequestParser::default();
    let mut requests = Vec::new();
    let mut start = 0;
    let mut end = 0;
    loop {
        match parser.parse(&input[start..end], limits) {
            Parsed::Request(length) => {
                assert!(length > 0, "a request has bytes");
                requests.push(parser.arguments(&input[start..end]).map(<[u8]>::to_vec).collect());
                parser.clear();
                start += length;
            }
            Parsed::Incomplete(_) if end == input.len() => return (requests, None),
            Parsed::Incomplete(_) => end = (end + piece).min(input.len()),
            Parsed::Error(error) => return (requests, Some(format!("{error:?}"))),
        }
    }
}

fn found(input: &[u8]) -> Vec<Vec<Vec<u8>>> {
    let mut requests = Vec::new();
    let mut at = 0;
    let mut spans = Vec::new();
    while let Some(length) = find_whole(&input[at..], &mut spans) {
        let word = |(start, length): (u32, u32)| input[at + start as usize..][..length as usize].to_vec();
        requests.push(spans.drain(..).map(word).collect());
        at += length;
    }
    requests
}

fuzz_target!(|input: (u8, bool, &[u8])| {
    let (piece, trusted, bytes) = input;
    let limits = if trusted { Limits::authenticated(512 << 20) } else { Limits::unauthenticated() };
    let whole = read(bytes, bytes.len().max(1), &limits);
    let cut = read(bytes, usize::from(piece).max(1), &limits);
    assert_eq!(whole, cut);
    if trusted {
        let found = found(bytes);
        assert_eq!(found, whole.0[..found.len()]);
    }
});
