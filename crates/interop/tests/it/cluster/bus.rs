//! Tests the codec of the cluster bus against a Redis node. The test plays another node and decodes every packet that
//! it gets. Encoding the packet again must give the same bytes.

use std::io::{Read, Write};

use quorate_cluster::packet::{self, Body, Header, Heartbeat, Packet};
use quorate_cluster::{Epoch, NodeFlags, NodeId, Slots};
use quorate_interop::{
    Make, Server, Talk, Wire, assert_contains, await_result, await_that, cluster, fake, free_port, localhost,
};
use quorate_stdx::Rng;

struct Link(Wire);

impl Link {
    fn send(&mut self, header: &Header, body: Body) {
        let mut bytes = Vec::new();
        Packet { header: Some(Box::new(header.clone())), body }.encode(&mut bytes);
        self.0.send(bytes);
    }

    fn receive(&mut self) -> Packet {
        let Link(Wire(stream)) = self;
        let mut bytes = vec![0; packet::LIGHT_HEADER];
        stream.read_exact(&mut bytes).unwrap();
        bytes.resize(packet::length(&bytes).unwrap().unwrap(), 0);
        stream.read_exact(&mut bytes[packet::LIGHT_HEADER..]).unwrap();
        let packet = Packet::decode(&bytes).unwrap().unwrap();
        let mut again = Vec::new();
        packet.encode(&mut again);
        let differing = again.iter().zip(&bytes).position(|(ours, theirs)| ours != theirs);
        assert_eq!((differing, again.len()), (None, bytes.len()), "{packet:?}");
        packet
    }

    /// Answers the pings that come before it.
    fn await_packet(&mut self, header: &Header, is_wanted: impl Fn(&Packet) -> bool) -> Packet {
        let next = || {
            let packet = self.receive();
            if is_ping(&packet) && !is_wanted(&packet) {
                self.send(header, heartbeat(Heartbeat::Pong));
            }
            packet
        };
        await_result("the packet arrives", next, &is_wanted)
    }
}

fn heartbeat(kind: Heartbeat) -> Body {
    Body::Heartbeat { kind, entries: Vec::new(), extensions: Vec::new() }
}

fn is_ping(packet: &Packet) -> bool {
    matches!(packet.body, Body::Heartbeat { kind: Heartbeat::Ping | Heartbeat::Meet, .. })
}

fn introduction(bus_port: u16, primary: NodeId) -> Header {
    Header {
        sender: NodeId::random(&mut Rng::new(u64::from(bus_port))),
        current_epoch: Epoch(0),
        config_epoch: Epoch(0),
        offset: 0,
        slots: Slots::none(),
        primary: Some(primary),
        address: quorate_cluster::Address { ip: Some("127.0.0.1".into()), port: free_port(), second_port: 0, bus_port },
        flags: NodeFlags::MYSELF.and(NodeFlags::REPLICA),
        state_ok: true,
        paused: false,
        force_ack: false,
        knows_extensions: true,
        identity: None,
    }
}

#[test]
fn a_real_node_takes_us_for_one_and_all_that_it_sends_is_encoded_alike() {
    let options = ["--cluster-announce-hostname", "real.example"];
    let Some(real) = cluster::start(Make::Redis, &options) else { return };
    let mut client = real.connect();
    client.ask("CLUSTER ADDSLOTSRANGE 0 16383; CLUSTER BUMPEPOCH");
    let (listener, address) = fake::listen();
    let real_id = NodeId::parse(client.ask("CLUSTER MYID").as_bytes()).unwrap();

    // After a MEET, the node opens a link of its own. It knows us when we have answered there.
    let mut us = introduction(address.port(), real_id);
    let mut to_it = Link(Wire::to(localhost(real.bus_port())));
    to_it.send(&us, heartbeat(Heartbeat::Meet));
    let answer = to_it.receive();
    assert!(matches!(answer.body, Body::Heartbeat { kind: Heartbeat::Pong, .. }));
    assert_eq!(answer.header.as_ref().unwrap().sender, real_id);
    let mut from_it = Link(Wire::over(listener.accept().unwrap().0));
    from_it.await_packet(&us, is_ping);
    from_it.send(&us, heartbeat(Heartbeat::Pong));
    from_it.await_packet(&us, is_ping);
    from_it.send(&us, heartbeat(Heartbeat::Pong));
    let line = format!("{} 127.0.0.1:{}@{} slave {real_id}", us.sender, us.address.port, us.address.bus_port);
    assert_contains(&client.ask("CLUSTER NODES"), &[&line]);

    for (command, sharded) in [("PUBLISH", false), ("SPUBLISH", true)] {
        client.ask(&format!("{command} news hello"));
        let is_message = |packet: &Packet| matches!(packet.body, Body::Publish(_));
        let Body::Publish(published) = from_it.await_packet(&us, is_message).body else { unreachable!() };
        assert_eq!(published.sharded, sharded);
        assert_eq!([&*published.channel, &*published.message], [&b"news"[..], b"hello"]);
    }

    to_it.send(&us, Body::ManualStart);
    from_it.await_packet(&us, |packet| packet.header.as_ref().unwrap().paused);
    us.current_epoch = Epoch(50);
    us.slots = Slots::all();
    us.config_epoch = Epoch(1);
    us.force_ack = true;
    to_it.send(&us, Body::AuthRequest);
    from_it.await_packet(&us, |packet| packet.body == Body::AuthAck);
    us.force_ack = false;

    // Our epoch is too old for this claim, so the node answers with an UPDATE.
    us.primary = None;
    us.flags = NodeFlags::MYSELF.and(NodeFlags::PRIMARY);
    us.config_epoch = Epoch(0);
    to_it.send(&us, heartbeat(Heartbeat::Ping));
    let update = from_it.await_packet(&us, |packet| matches!(packet.body, Body::Update { .. }));
    let Body::Update { node, slots, .. } = update.body else { unreachable!() };
    assert_eq!((node, slots), (real_id, Slots::all()));
}

#[test]
fn what_is_no_other_node_is_not_met_and_the_log_says_so() {
    let node = cluster::lone(&["--cluster-node-timeout", "1000"]);
    let meet = |port: u16| node.order(&format!("CLUSTER MEET 127.0.0.1 {port} {port}"));

    meet(node.bus_port());
    node.await_log("The address of a new node belongs to this node itself");

    let (server, address) = fake::listen();
    meet(address.port());
    let mut asked = server.accept().unwrap().0;
    asked.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n").unwrap();
    drop(server);
    node.await_log("Bad message of the cluster bus from 127.0");

    let sentinel = Server::sentinel(Make::Ours, "");
    let expired = || node.log().matches("Handshake with a node timed out").count();
    let before = expired();
    meet(sentinel.port());
    await_that("the handshake with the Sentinel times out", || expired() > before);
    await_that("the node knows only itself", || node.ask("CLUSTER NODES").lines().count() == 1);
}
