//! A proxy's link can do and read nothing that the logins of its clients can't. The second test plays the proxy itself.

use std::collections::VecDeque;
use std::io::Read as _;

use quorate_gateway::{
    AclUser, Batch, BatchOutcome, ClientLogin, End, Finding, Grant, Inbox, Message, Outbox, Profile, Proxied,
    StatusQuery, Stop, Tag, Topic, TrackingOptions,
};
use quorate_interop::{Hosts, Talk, Wire, await_that};

use super::connect;
use crate::production::operator::parts_of;

const READER: &str = "ACL SETUSER reader on >word ~open:* &open +get +set +evalsha +subscribe +multi +exec";

#[test]
fn each_client_has_the_rights_of_its_own_login() {
    let shop = Hosts::unencrypted();
    let [primary, ..] = shop.roles();
    let mut admin = shop.client_at(primary, 6379);
    admin.order(READER);
    let proxy = shop.proxy("");
    let mut through = connect(proxy.address());
    let mut direct = connect(shop.socket_address(primary, 6379));
    for login in ["AUTH reader wrong", "AUTH reader word"] {
        let requests = "PING; HELLO 4; GET secret; SET open:a 1; SUBSCRIBE secret; PSUBSCRIBE *; MONITOR; INFO; KEYS *; SELECT 1; \
                        CLIENT LIST; CLIENT KILL ID 1; CLIENT TRACKING ON BCAST; SCRIPT FLUSH; CONFIG GET *; ACL LIST; FLUSHALL; \
                        WATCH secret; WAIT 1 0";
        for request in [login].into_iter().chain(requests.split("; ")) {
            assert_eq!(through.ask(request), direct.ask(request), "{request}");
        }
    }
    assert!(through.ask("MULTI; SET open:a 2; GET secret; EXEC").contains("EXECABORT"));
    assert_eq!(through.ask("GET open:a"), "1");

    assert_eq!(proxy.log_in(&shop.password()).ask("CLIENT LIST USER reader").matches(" user=reader ").count(), 2);
    assert_eq!(admin.ask("CLIENT KILL USER reader"), "2");
    assert_eq!(through.hear(), "closed");
    let [mut idle, mut subscriber] = [(); 2].map(|()| proxy.log_in("reader word"));
    subscriber.ask("SUBSCRIBE open");
    admin.order("ACL SETUSER reader >other <word");

    assert_eq!([idle.hear(), subscriber.hear()], ["closed", "closed"]);

    admin.order("CONFIG SET maxmemory-clients 2mb");
    let [mut careless, mut neighbour] = [(); 2].map(|()| proxy.log_in(&shop.password()));
    neighbour.order("WATCH n");
    let reply = careless.ask_words(&["SET", "large", &"x".repeat(100 << 20)]);
    assert!(!reply.starts_with("LOADING"), "{reply}");
    assert_eq!(neighbour.ask("MULTI; INCR n; EXEC"), "OK; QUEUED; [1]");

    admin.order("CONFIG SET maxclients 1");
    assert_eq!(connect(proxy.address()).ask("AUTH reader other"), "ERR max number of clients reached");
}

struct Link {
    wire: Wire,
    inbox: Inbox,
    arrived: VecDeque<(u64, Vec<u8>)>,
    last_stream: u64,
}

impl Link {
    /// The link's own user may do everything, which its guests must not inherit.
    fn open(shop: &Hosts, host: usize, far_node: &str) -> Link {
        let mut wire = Wire::to(shop.socket_address(host, 6380));
        wire.ask(&format!("GATEWAY PROXY 1 \"{far_node}\" default {}", shop.password()), "+OK\r\n");
        Link { wire, inbox: Inbox::default(), arrived: VecDeque::new(), last_stream: 0 }
    }

    fn send(&mut self, stream: u64, message: &Message<'_>) {
        let mut outbox = Outbox::default();
        outbox.send(stream, |out| message.encode(out));
        let mut frames = Vec::new();
        outbox.take(&mut frames);
        self.wire.send(frames);
    }

    /// The first result that `pick` has for a message of this stream; `None` if the link ends before.
    fn await_message<T>(&mut self, stream: u64, pick: impl Fn(Message<'_>) -> Option<T>) -> Option<T> {
        loop {
            while let Some((of, bytes)) = self.arrived.pop_front() {
                if let Some(found) = pick(Message::decode(&bytes).unwrap()).filter(|_| of == stream) {
                    return Some(found);
                }
            }
            let mut buffer = [0; 4096];
            let count = self.wire.0.read(&mut buffer).ok().filter(|count| *count > 0)?;
            self.inbox.bytes.extend_from_slice(&buffer[..count]);
            let keep = |stream, message: &[u8]| {
                self.arrived.push_back((stream, message.to_vec()));
                Ok(())
            };
            self.inbox.drain(keep).unwrap();
        }
    }

    /// Makes a guest, sends it a message, and returns its first reply or refusal.
    fn try_as(&mut self, profile: &Profile<'_>, message: &Message<'_>) -> String {
        self.last_stream += 1;
        self.send(self.last_stream, &Message::Profile(profile.clone()));
        self.send(self.last_stream, message);
        let text = self.await_message(self.last_stream, |message| match message {
            Message::Output { bytes, .. } | Message::Dismiss { error: bytes } => Some(bytes.to_vec()),
            Message::End(End { stop: Some(Stop::Refused(error)), .. }) => Some(error),
            other => Some(format!("{other:?}").into_bytes()),
        });
        String::from_utf8(text.unwrap_or_else(|| b"closed".to_vec())).unwrap()
    }

    fn inquire(&mut self, query: &StatusQuery) -> Option<Finding> {
        self.send(u64::MAX, &Message::Ask(query.clone()));
        self.await_message(u64::MAX, |message| match message {
            Message::Answer { finding, .. } => Some(finding),
            _ => None,
        })
    }
}

fn profile(login: Option<(&str, &str)>) -> Profile<'static> {
    let login = login.map(|(user, password)| ClientLogin { user: user.into(), password: password.into() });
    Profile { proxied: Some(Proxied { key: 1, login }), ..Profile::default() }
}

fn batch(requests: &'static str) -> Batch<'static> {
    Batch { requests: requests.as_bytes(), ..Batch::default() }
}

fn require_rights(link: &mut Link) {
    let reader = profile(Some(("reader", "word")));
    let boastful = Profile { user: Some(AclUser { name: b"default", rules: b"+@all ~*" }), ..profile(None) };
    let tracker = Profile { tracking: Some(TrackingOptions { noloop: false, prefixes: vec![b""] }), ..reader.clone() };
    let get = batch("GET open:a\r\n");
    let evalsha = batch("EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0\r\n");
    for (profile, batch, expected) in [
        (&reader, get.clone(), "$-1"),
        (&boastful, get.clone(), "NOAUTH"),
        (&profile(Some(("default", "guess"))), get.clone(), "WRONGPASS"),
        (&tracker, get.clone(), "NOPERM"),
        (&reader, batch("GET secret\r\n"), "NOPERM"),
        (&reader, Batch { db: 1, ..get.clone() }, "NOPERM"),
        (&reader, Batch { waits: Some(false), ..get.clone() }, "NOPERM"),
        (&reader, Batch { is_for_any_node: true, ..get.clone() }, "ERR A proxy may not"),
        (&reader, Batch { is_for_any_node: true, ..batch("GATEWAY ADOPT x\r\n") }, "ERR A proxy may not"),
        (&reader, batch("GATEWAY HELLO 1\r\n"), "ERR A proxy may not"),
        (&reader, Batch { queue: Some(b"GATEWAY ADOPT x\r\n"), ..batch("EXEC\r\n") }, "ERR A proxy may not"),
        (&reader, Batch { queue: Some(b"GET secret\r\n"), ..batch("EXEC\r\n") }, "NOPERM"),
        (&reader, Batch { scripts: Some(vec![b"return 1"]), ..evalsha }, "-NOSCRIPT"),
    ] {
        let answer = link.try_as(profile, &Message::Run(batch.clone()));
        assert!(answer.starts_with(expected), "{batch:?}: {answer}");
    }
    for (topic, is_on) in [(Topic::Channel, true), (Topic::Pattern, true), (Topic::Commands, false)] {
        let names = if is_on { vec![&b"secret"[..]] } else { Vec::new() };
        assert!(link.try_as(&reader, &Message::Listen { topic, is_on, names }).starts_with("NOPERM"));
    }
    link.send(1000, &Message::Profile(Profile::default()));
    assert_eq!(link.await_message(1000, |_| Some(())), None, "only a node may send a profile without a login");
}

/// The id of the incarnation in the last receipt of a host's append-only files.
fn logged_incarnation(shop: &Hosts, host: usize) -> u64 {
    let log = Vec::from_iter(parts_of(shop, host, "").iter().flat_map(|file| std::fs::read(file).unwrap()));
    let id = log.windows(19).rev().find_map(|bytes| bytes.strip_prefix(b"quorate-r1 ")).unwrap();
    u64::from_le_bytes(id.try_into().unwrap())
}

#[test]
fn a_link_gets_no_further_than_the_logins_of_its_guests() {
    let shop = Hosts::unencrypted();
    let [primary, replica, _] = shop.roles();
    let mut admin = shop.client_at(primary, 6379);
    admin.order(READER);
    require_rights(&mut Link::open(&shop, primary, ""));
    require_rights(&mut Link::open(&shop, replica, &shop.socket_address(primary, 6380).to_string()));
    let mut stranger = connect(shop.socket_address(replica, 6380));
    assert!(stranger.ask_words(&["GATEWAY", "PROXY", "1", "", "default", "guess"]).starts_with("WRONGPASS"));
    let no_node = shop.socket_address(primary, 16380);
    assert!(stranger.ask(&format!("GATEWAY PROXY 1 {no_node} reader word")).starts_with("ERR A detour leads only"));

    let mut first = Link::open(&shop, primary, "");
    first.send(0, &Message::Open);
    let grant = first.await_message(0, |message| if let Message::Grant(grant) = message { Some(grant) } else { None });
    let Some(Grant { incarnation, receipts_from: Some(from) }) = grant else { panic!("{grant:?}") };
    let write = Batch { tag: Some(Tag { incarnation, number: 1 }), ..batch("SET open:b 1\r\n") };
    assert_eq!(first.try_as(&profile(Some(("reader", "word"))), &Message::Run(write)), "+OK\r\n");
    let mut second = Link::open(&shop, primary, "");
    let with_secret = StatusQuery { id: 1, incarnation, numbers: vec![1], is_about_decisions: false, from };
    let with_id = StatusQuery { incarnation: logged_incarnation(&shop, primary), ..with_secret.clone() };
    let found = |outcome| Some(Finding::Outcomes { outcomes: vec![outcome] });
    assert_eq!(second.inquire(&with_id), found(BatchOutcome::NotRun));
    assert_eq!(second.inquire(&with_secret), found(BatchOutcome::Ran { replies: b"+OK\r\n".to_vec() }));
    assert_eq!(second.inquire(&StatusQuery { is_about_decisions: true, ..with_id }), None);
    drop(first);
    await_that("the guests have ended", || admin.figure("plain_proxy_guests") == 0);
    a_proxy_that_has_not_heard_of_a_kill_can_not_bring_its_client_back(&shop, primary);
}

fn a_proxy_that_has_not_heard_of_a_kill_can_not_bring_its_client_back(shop: &Hosts, primary: usize) {
    let mut admin = shop.client_at(primary, 6380);
    let reader = profile(Some(("reader", "word")));
    let mut cut_off = Link::open(shop, primary, "");
    cut_off.send(1, &Message::Profile(reader.clone()));
    await_that("the client is killed", || admin.ask("CLIENT KILL USER reader") == "1");

    let mut link = Link::open(shop, primary, "");
    link.send(1, &Message::Profile(reader));
    let is_dismissed = link.await_message(1, |message| Some(matches!(message, Message::Dismiss { .. })));
    assert_eq!(is_dismissed, Some(true));
}
