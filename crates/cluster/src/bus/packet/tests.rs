//! Packets as bytes: each field is at its offset, and malformed packets are refused.

use proptest::prelude::*;

use super::*;
use crate::ClusterId;
use crate::fixture::id;
use crate::membership::bootstrap::AcceptorState;

fn header() -> Header {
    Header {
        sender: id(1),
        current_epoch: Epoch(0x0102_0304_0506_0708),
        config_epoch: Epoch(9),
        offset: 77,
        slots: [0, 1, 16383].into_iter().collect(),
        primary: None,
        address: Address { ip: Some("10.0.0.1".into()), port: 6379, second_port: 0, bus_port: 16379 },
        flags: NodeFlags::PRIMARY.and(NodeFlags::MYSELF),
        state_ok: true,
        paused: false,
        force_ack: false,
        knows_extensions: true,
        identity: Some(Identity {
            is_starting: true,
            is_preparing: false,
            has_saved_keys: true,
            rejoins: true,
            has_bad_disk: true,
            cluster: ClusterId::of(0x0a0b),
            to: Some(0x0c0d),
            run: Some(0x0e0f),
            has_vote: true,
            is_witness: false,
            leaves: true,
            proof: Proof::None,
        }),
    }
}

fn entry(seed: u64) -> Gossip {
    Gossip {
        node: id(seed),
        ping_sent: 1,
        pong_received: 2,
        address: Address { ip: Some("fe80::1".into()), port: 7000, second_port: 7001, bus_port: 17000 },
        flags: NodeFlags::REPLICA.and(NodeFlags::SUSPECTED),
    }
}

fn full(body: Body) -> Packet {
    Packet::new(header(), body)
}

/// One packet of each type.
fn samples() -> Vec<Packet> {
    let published = |sharded| Published { sharded, channel: b"news".to_vec(), message: vec![0; 300] };
    let acceptor_state = format!("2:{}:1:{}:00000000000000ff:{},{};{}", id(1), id(2), id(3), id(4), id(5));
    let acceptor_state = AcceptorState::parse(acceptor_state.as_bytes()).expect("it is written like ours");
    let extensions = vec![
        Extension::Hostname("a.example".into()),
        Extension::HumanName("one".into()),
        Extension::Forgotten { node: id(7), seconds: 60 },
        Extension::Shard(id(8)),
        Extension::ClientIpv4([10, 0, 0, 9].into()),
        Extension::ClientIpv6([0xfe80, 0, 0, 0, 0, 0, 0, 9].into()),
        Extension::ClientPort(7002),
        Extension::ClientTlsPort(7003),
        Extension::Lineage(Box::default()),
        Extension::Stopping,
        Extension::NoFarewell,
        Extension::Zone("eu-1b".into()),
        Extension::Machine("m1".into()),
        Extension::Clocks { wall: quorate_stdx::UnixMs(7), time: Some(quorate_stdx::UnixMs(5)) },
        Extension::AcceptorState(acceptor_state),
        Extension::AbsentVoters(crate::AbsentVoters { absent: vec![id(7)], due: Vec::new(), unknown: vec![id(8)] }),
        Extension::Unknown(999, vec![1; 16]),
    ];
    let heartbeat = |kind| Body::Heartbeat { kind, entries: vec![entry(2), entry(3)], extensions: extensions.clone() };
    let mut module = vec![0; 13];
    module[11] = 4;
    module.extend([1, 2, 3, 4]);
    vec![
        full(heartbeat(Heartbeat::Ping)),
        full(heartbeat(Heartbeat::Pong)),
        full(Body::Heartbeat { kind: Heartbeat::Meet, entries: Vec::new(), extensions: Vec::new() }),
        full(Body::Fail(id(4))),
        full(Body::Publish(published(false))),
        full(Body::Publish(published(true))),
        Packet { header: None, body: Body::Publish(published(true)) },
        full(Body::AuthRequest),
        full(Body::AuthAck),
        full(Body::Update { config_epoch: Epoch(5), node: id(6), slots: Slots::all() }),
        full(Body::ManualStart),
        full(Body::Module(module)),
    ]
}

fn encoded(packet: &Packet) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.encode(&mut bytes);
    bytes
}

#[test]
fn what_was_encoded_is_decoded_again() {
    for packet in samples() {
        let bytes = encoded(&packet);
        assert_eq!(length(&bytes), Ok(Some(bytes.len())));
        assert_eq!(Packet::decode(&bytes), Ok(Some(packet)));
    }
}

#[test]
fn each_field_has_its_place() {
    let header = Header { primary: Some(id(5)), paused: true, state_ok: false, ..header() };
    let bytes = encoded(&Packet::new(header, Body::Fail(id(4))));
    assert_eq!(bytes.len(), HEADER + 40);
    assert_eq!(&bytes[..16], b"RCmb\0\0\x08\xf8\0\x01\x18\xeb\0\x03\0\0");
    assert_eq!(bytes[16..24], [1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!((bytes[31], bytes[39]), (9, 77));
    assert_eq!(bytes[40..80], id(1).digits());
    assert_eq!((bytes[80], bytes[2127]), (3, 128));
    assert_eq!(bytes[2128..2168], id(5).digits());
    assert_eq!(&bytes[2168..2177], b"10.0.0.1\0");
    assert_eq!(bytes[2216..2234], [1, 0b1110_1101, 0, 0, 0, 0, 0, 0, 10, 11, 0, 0, 0, 0, 0, 0, 12, 13]);
    assert_eq!(bytes[2234..2246], [0; 12]);
    assert_eq!(bytes[2248..2250], 16379u16.to_be_bytes());
    assert_eq!(bytes[2250..2252], [0, 0x11]);
    assert_eq!(bytes[2252..2256], [1, 5, 0, 0]);
    assert_eq!(bytes[2256..], id(4).digits());
}

#[test]
fn only_a_full_header_with_an_identity_has_a_place_for_a_mac() {
    for packet in samples() {
        let place = packet.header.is_some().then_some(2234..2246);
        assert_eq!(mac_range(&encoded(&packet)), place, "{packet:?}");
    }
    // A message may have any bytes there.
    let published = Published { sharded: false, channel: Vec::new(), message: vec![1; 3000] };
    assert_eq!(mac_range(&encoded(&Packet { header: None, body: Body::Publish(published) })), None);
    let header = Header { identity: None, ..header() };
    let foreign = encoded(&Packet::new(header, Body::AuthAck));
    assert_eq!((&foreign[2216..2246], mac_range(&foreign)), (&[0; 30][..], None));
    assert_eq!(mac_range(b"RCmb"), None);
}

#[test]
fn lengths_are_those_of_redis() {
    let of = |body| encoded(&full(body)).len();
    assert_eq!(of(Body::AuthRequest), 2256);
    assert_eq!(of(Body::Update { config_epoch: Epoch(0), node: id(1), slots: Slots::none() }), 2256 + 2096);
    let heartbeat = |entries, extensions| Body::Heartbeat { kind: Heartbeat::Ping, entries, extensions };
    assert_eq!(of(heartbeat(vec![entry(1)], vec![])), 2256 + 104);
    assert_eq!(of(heartbeat(vec![], vec![Extension::Shard(id(1))])), 2256 + 48);
    assert_eq!(of(heartbeat(vec![], vec![Extension::Forgotten { node: id(1), seconds: 1 }])), 2256 + 56);
    assert_eq!(of(heartbeat(vec![], vec![Extension::Hostname("1234567".into())])), 2256 + 16);
    assert_eq!(of(heartbeat(vec![], vec![Extension::Hostname("12345678".into())])), 2256 + 24);
    let published = Published { sharded: false, channel: b"c".to_vec(), message: b"m".to_vec() };
    assert_eq!(of(Body::Publish(published.clone())), 2256 + 10);
    assert_eq!(encoded(&Packet { header: None, body: Body::Publish(published) }).len(), 26);
}

/// The extensions of a heartbeat with this one, given as type and value.
fn extensions_after(kind: u16, value: &[u8]) -> Vec<Extension> {
    let extensions = vec![Extension::Unknown(kind, value.to_vec()), Extension::Shard(id(8))];
    let body = Body::Heartbeat { kind: Heartbeat::Ping, entries: Vec::new(), extensions };
    match Packet::decode(&encoded(&full(body))) {
        Ok(Some(Packet { body: Body::Heartbeat { extensions, .. }, .. })) => extensions,
        other => panic!("type {kind} with {:?}: {other:?}", value.escape_ascii().to_string()),
    }
}

#[test]
fn extensions_are_read_as_valkey_9_writes_them() {
    let first = |kind, value: &[u8]| extensions_after(kind, value).swap_remove(0);
    assert_eq!(first(1, b"a:b/c\xc3\xbc\0"), Extension::HumanName("a:b/c\u{fc}".into()));
    assert_eq!(first(4, b"10.1.2.3\0\0\0\0\0\0\0\0"), Extension::ClientIpv4([10, 1, 2, 3].into()));
    assert_eq!(first(5, b"::5\0\0\0\0\0"), Extension::ClientIpv6([0, 0, 0, 0, 0, 0, 0, 5].into()));
    assert_eq!(first(6, b"\x1ea\0\0\0\0\0\0"), Extension::ClientPort(7777));
    assert_eq!(first(7, b"\x1eb\0\0\0\0\0\0"), Extension::ClientTlsPort(7778));
}

#[test]
fn an_extension_of_another_server_does_not_spoil_the_packet() {
    let secret = *b"e762323b14d600e655adfc175e21b61414c128f1";
    // A Redis node takes the address of a Valkey node for a secret, and passes it on at full length.
    let mut address = [0; 40];
    address[..8].copy_from_slice(b"10.1.2.3");
    let cases: [(u16, &[u8]); 9] = [
        (4, &secret),
        (4, &address),
        (4, b"not.an.address\0\0"),
        (4, &[]),
        (5, &secret),
        (6, &[]),
        (1, b"two words\0\0\0\0\0\0\0"),
        (1, &secret),
        (0, b"host_1\0\0"),
    ];
    for (kind, value) in cases {
        assert_eq!(extensions_after(kind, value), [Extension::Unknown(kind, value.to_vec()), Extension::Shard(id(8))]);
    }
}

#[test]
fn a_packet_of_a_version_or_type_to_come_is_passed_over() {
    let mut bytes = encoded(&full(Body::AuthAck));
    bytes[9] = 2;
    assert_eq!(Packet::decode(&bytes), Ok(None));
    bytes[9] = 1;
    bytes[13] = 11;
    assert_eq!(Packet::decode(&bytes), Ok(None));
}

#[test]
fn a_packet_that_was_cut_off_anywhere_is_refused() {
    for packet in samples() {
        let whole = encoded(&packet);
        let shortest = if packet.header.is_some() { HEADER } else { LIGHT_HEADER };
        for end in 0..whole.len() {
            let mut cut = whole[..end].to_vec();
            assert!(!matches!(Packet::decode(&cut), Ok(Some(_))), "{packet:?} at {end}");
            if end < shortest {
                continue;
            }
            cut[4..8].copy_from_slice(&(end as u32).to_be_bytes());
            assert!(Packet::decode(&cut).is_err(), "{packet:?} at {end} with that length");
        }
    }
}

#[test]
fn counts_and_lengths_that_lie_are_refused() {
    let whole = encoded(&samples()[0]);
    let change = |at: usize, bytes: &[u8]| {
        let mut changed = whole.clone();
        changed[at..at + bytes.len()].copy_from_slice(bytes);
        Packet::decode(&changed)
    };
    let extensions = HEADER + 2 * 104;
    assert!(change(14, &[255, 255]).is_err(), "entries");
    assert!(change(14, &[0, 0]).is_err(), "entries that are not counted");
    assert!(change(2214, &[255, 255]).is_err(), "extensions");
    assert!(change(2214, &[0, 1]).is_err(), "extensions that are not counted");
    for length in [0u32, 7, 9, 12, u32::MAX, 1 << 20] {
        assert!(change(extensions, &length.to_be_bytes()).is_err(), "an extension of {length} bytes");
    }
    assert_eq!(change(0, b"HTTP"), Err(Malformed::Signature));
    assert_eq!(length(b"GET / HTTP/1.1"), Err(Malformed::Signature));
    assert_eq!(length(b"RC"), Ok(None));
    assert!(change(4, &u32::MAX.to_be_bytes()).is_err());
    assert!(change(40, b"x").is_err(), "a sender that is none");
    assert!(change(2168, b"1\n2").is_err(), "an address with a line's end");
    assert!(change(2168, &[b'1'; 46]).is_err(), "an address without its end");
    let mut published = encoded(&samples()[4]);
    published[HEADER..HEADER + 4].copy_from_slice(&u32::MAX.to_be_bytes());
    assert!(Packet::decode(&published).is_err(), "a channel's length");
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(kind in 0u16..12, light: bool, counts: (u16, u16), rest in prop::collection::vec(any::<u8>(), 0..3000)) {
        let mut bytes = [&b"RCmb\0\0\0\0\0\x01\0\0\0\0\0\0"[..], &rest].concat();
        let length = (bytes.len() as u32).to_be_bytes();
        bytes[4..8].copy_from_slice(&length);
        bytes[12..14].copy_from_slice(&(kind | if light { LIGHT } else { 0 }).to_be_bytes());
        bytes[14..16].copy_from_slice(&counts.0.to_be_bytes());
        let _ = Packet::decode(&bytes);
    }

    #[test]
    fn a_changed_byte_is_refused_or_read_and_written_alike(sample in 0usize..12, at: prop::sample::Index, to: u8) {
        let mut bytes = encoded(&samples()[sample]);
        let at = at.index(bytes.len());
        bytes[at] = to;
        if let Ok(Some(packet)) = Packet::decode(&bytes) {
            let again = encoded(&packet);
            prop_assert_eq!(Packet::decode(&again), Ok(Some(packet)));
        }
    }
}
