//! The messages of a link. Each remote session has a stream of its own; stream 0 is about the link.
//!
//! A message is its kind and its fields in order. Numbers take 7 bits a byte, and texts and lists begin with their length.
//! Bytes behind the last field are ignored, so that a later version can add fields.

use std::fmt;
use std::sync::Arc;

use quorate_stdx::codec::Wire;
use quorate_stdx::{UnixMs, wire};

use crate::wire::feed;
use crate::wire::frame::Malformed;
use crate::wire::layout::Layout;
use crate::wire::query::Grant;
use crate::wire::query::{Finding, LogPosition, StatusQuery};
use crate::wire::receipt::Tag;
use crate::wire::report::ProxyReport;
use crate::wire::share::{ShareAddress, ShareId};

/// The version of a proxy's link. Hosts must keep serving each released one, because proxies are upgraded later.
pub const PROXY_VERSION: &[u8] = b"1";
/// Most passwords in the login of a proxy.
pub const PROXY_PASSWORDS_MAX: usize = 4;
/// A proxy puts this word before a request that it will answer itself. The owner replies with an error if the client may not send it.
pub const CHECK: &[u8] = b"quorate-check";

/// The data port of a node. The gateway copies it for each batch, which must not allocate.
pub type Address = quorate_stdx::Addr<Arc<str>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message<'a> {
    /// The gateway asks for a sign of life. The owner answers on stream 0 with the `End` that a request about data would get, and so
    /// tells its role.
    Ping,
    /// A proxy's ping that gives up the grant. The owner sends no further grant until another message comes. An owner of 0.5.0 takes it
    /// for `Ping`.
    Rest,
    /// An answer that tells no role, as during a busy script.
    Pong,
    /// Creates a remote session, or changes it.
    Profile(Profile<'a>),
    /// Adds subscriptions to a remote session, or removes them. No name means all names.
    Listen {
        topic: Topic,
        is_on: bool,
        names: Vec<&'a [u8]>,
    },
    /// The client is about to add or remove these subscriptions. New ones count from now on. The others no longer count for PUBLISH,
    /// but get their messages until `Listen` removes them. Needs [`LinkVersion::CHANGES`].
    Change {
        number: u64,
        topic: Topic,
        is_on: bool,
        names: Vec<&'a [u8]>,
    },
    /// The client may not send the request of this `Change`, which has had no effect.
    ChangeRefused {
        number: u64,
    },
    /// A remote session has at most one batch at a time.
    Run(Batch<'a>),
    /// Whole replies in RESP. With `has_pushes`, there may be pushes among them, which are always in RESP3.
    Output {
        has_pushes: bool,
        bytes: &'a [u8],
    },
    /// Follows the last reply of a batch.
    End(End),
    /// Either end has closed the remote session. The outcome of its batch is unknown.
    Close,
    /// The gateway stops, or the client has left. It ends a request that waits for keys or for other shards.
    /// An owner of 0.2.0 closes the link instead.
    Recall,
    /// The gateway's first message, on stream 0. It asks for grants. An owner of 0.2.0 takes it for a ping, and so never gets or
    /// sends one of the following messages.
    Open,
    /// On stream 0, whenever the grant has changed.
    Grant(Grant),
    /// The request of a batch with a tag waits for keys. `request` takes its place after a loss; it has an id for XREAD's `$`.
    Blocked {
        request: &'a [u8],
        time_left: Option<TimeLeft>,
    },
    Ask(StatusQuery),
    Answer {
        id: u64,
        finding: Finding,
    },
    /// On stream 0 behind `Open`: remote sessions shall bring the messages that are published at their node. The owner agrees with the same
    /// message. An owner of 0.3.0 takes it for a ping.
    CarryMessages,
    /// To a proxy, on stream 0: before all other messages, and whenever it has changed.
    Layout(Layout),
    /// From a proxy, on stream 0: when the link opens, and whenever it has changed. An earlier owner takes it for a ping.
    Report(Box<ProxyReport>),
    /// To a proxy, before the `Close` of a remote session: the client must be closed too. Unless `error` is empty, the remote session's
    /// batch has not run.
    Dismiss {
        error: &'a [u8],
    },
    /// `Open` with a secret name for the link. An owner of 0.4.0 takes it for `Open`, and so never gets or sends one of the following.
    Hello {
        key: u64,
        version: LinkVersion,
    },
    /// On stream 0: the first answer to `Hello`, and again whenever it has changed.
    Welcome {
        welcome: Welcome,
        /// The highest that both ends know.
        version: LinkVersion,
    },
    /// To a proxy, on stream 0: behind `Welcome`, and whenever they have changed. Needs [`LinkVersion::CHANGES`].
    Directives(Vec<Directive>),
    /// The gateway has given up its earlier link with this key, which the owner may not have noticed.
    Forget {
        key: u64,
    },
    /// On stream 0: the time of the owner's process, which `clock_id` names. Needs [`LinkVersion::CHANGES`].
    Stamp {
        clock_id: u64,
        micros: u64,
    },
    /// On stream 0: the sender takes offers, and can hold a request or reply of at most `limit` bytes. With 0, it needs no offers.
    /// The gateway begins, behind the greetings, and an earlier release takes that for a ping. Both repeat it after a change.
    Room {
        limit: u64,
    },
    FeedRequest(feed::Request),
    FeedReply(feed::Reply),
    /// Asks on the stream of a remote session for `Unlogged`.
    AskUnlogged,
    /// Asks a remote session to invalidate all keys.
    AskInvalidation,
    /// Each write that the WATCH of the current batch doesn't see is behind this position.
    Watching(LogPosition),
    /// The time since the node has last published a message that is in no log. It is not sent if there was none.
    Unlogged {
        age_micros: u64,
    },
    /// On stream 0, before the end of a batch, if the log has grown. Only a link that has had a [`BatchKind::Read`] gets it.
    LogEnd(LogPosition),
    /// All shares with each of these ids have run, or none ever will. Needs [`LinkVersion::SHARES`].
    EndShares(Vec<ShareId>),
}

/// Tells which messages a link may carry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkVersion(u8);

impl LinkVersion {
    /// That of 0.5.0, whose greetings name no version.
    pub const FEEDS: LinkVersion = LinkVersion(0);
    /// Adds `Change`, `Directives`, `Stamp` and the start barrier.
    pub const CHANGES: LinkVersion = LinkVersion(1);
    /// Adds the batches and messages for requests on several shards without locks.
    pub const SHARES: LinkVersion = LinkVersion(2);
    pub const NEWEST: LinkVersion = LinkVersion::SHARES;
}

/// A directive of the hosts that concerns clients, with its value as in CONFIG GET.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Directive {
    pub name: String,
    pub value: Vec<u8>,
}

wire!(struct Directive { name, value });

/// The settings of an owner that concern the clients of its gateways.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Welcome {
    /// As a primary, it has durable writes and offers a feed.
    pub has_feed: bool,
    pub is_standby: bool,
    /// The directive `timeout`; 0 is never. Only a proxy without `Directives` uses this field and the next.
    pub timeout_secs: u64,
    /// The directive `reported-version`, with one byte for each of its numbers.
    pub reported_version: u32,
}

impl Welcome {
    /// The directives that a host of 0.5.0 tells.
    pub(crate) fn directives(self) -> Vec<Directive> {
        let [_, major, minor, patch] = self.reported_version.to_be_bytes();
        vec![
            Directive { name: "timeout".to_owned(), value: self.timeout_secs.to_string().into_bytes() },
            Directive { name: "reported-version".to_owned(), value: format!("{major}.{minor}.{patch}").into_bytes() },
        ]
    }
}

wire!(struct Welcome { has_feed, is_standby, timeout_secs, reported_version });

/// The timeout of a blocked request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeLeft {
    pub millis: i64,
    /// The index of the word that states it.
    pub word: u32,
    pub is_in_seconds: bool,
}

wire!(struct TimeLeft { millis, word, is_in_seconds });

/// The state of a client that seldom changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Profile<'a> {
    /// The client's ID at the gateway.
    pub id: u64,
    /// Its IP address and port.
    pub address: &'a [u8],
    pub name: &'a [u8],
    /// `None` for a connection of the server itself.
    pub user: Option<AclUser<'a>>,
    pub tracking: Option<TrackingOptions<'a>>,
    /// A proxy sends this in place of `user`.
    pub proxied: Option<Proxied>,
}

/// The client of a proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proxied {
    /// A random number by which the nodes find the client's remote sessions. Its ID won't do, because another proxy could claim that.
    pub key: u64,
    /// `None` before AUTH.
    pub login: Option<ClientLogin>,
}

#[derive(Clone, PartialEq, Eq)]
pub struct ClientLogin {
    pub user: Vec<u8>,
    pub password: Vec<u8>,
}

wire!(struct Proxied { key, login });
wire!(struct ClientLogin { user, password });

/// Leaves out the password.
impl fmt::Debug for ClientLogin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("ClientLogin").field("user", &self.user).finish_non_exhaustive()
    }
}

/// The user as which a client has logged in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AclUser<'a> {
    pub name: &'a [u8],
    /// As in ACL SETUSER, separated by spaces.
    pub rules: &'a [u8],
}

/// The options of CLIENT TRACKING that an owner must know.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrackingOptions<'a> {
    pub noloop: bool,
    /// The prefixes of BCAST, at least one; none in the other modes.
    pub prefixes: Vec<&'a [u8]>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Channel,
    Pattern,
    ShardChannel,
    /// MONITOR, which has no names.
    Commands,
}

impl Topic {
    pub const NAMED: [Topic; 3] = [Topic::Channel, Topic::Pattern, Topic::ShardChannel];
}

/// Requests of one client, with the state of its connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch<'a> {
    pub db: u16,
    pub is_resp3: bool,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT SYNC-REPLICATION.
    pub waits: Option<bool>,
    /// The client caches the keys that these requests read.
    pub caches: bool,
    /// As after ASKING.
    pub is_asking: bool,
    /// The requests are about the node itself, so a replica runs them too. [`End::replicas`] is filled.
    pub is_for_any_node: bool,
    /// The number of the client's set of watched keys; 0 if it watches none. A remote session forgets the keys of other sets.
    pub watch: u64,
    /// The gateway knows that a change of a watched key may have gone unnoticed.
    pub is_watch_broken: bool,
    /// For WAIT: the offset behind the last write that the client has run on this node without a remote session. `u64::MAX` stands for the
    /// end of the log.
    pub written: u64,
    /// The sources that the gateway has for the scripts that the requests name. `None` until the owner has asked for them.
    pub scripts: Option<Vec<&'a [u8]>>,
    /// The commands since MULTI, in RESP, if the request is EXEC.
    pub queue: Option<&'a [u8]>,
    /// In RESP.
    pub requests: &'a [u8],
    /// The databases and names of all keys that the client watches, if the request is EXEC.
    pub watched: Vec<(u16, &'a [u8])>,
    /// It is harmless to run the requests again. So the owner closes the remote session if a change of its role voids the replies.
    pub is_repeatable: bool,
    pub tag: Option<Tag>,
    /// Only an owner that has sent `Welcome` knows other kinds than the default.
    pub kind: BatchKind,
    /// Only with [`BatchKind::Prepare`]: those of all shares with its id.
    pub addresses: Vec<ShareAddress>,
    /// Only for the first share of a transaction: the slots of all its shares, for the balancer.
    pub related_slots: Vec<u16>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum BatchKind {
    /// Requests about data.
    #[default]
    Simple,
    /// Also requests about the session, such as MULTI and SELECT. The batch ends before one that would fail.
    /// `caches_by_default` is [`Batch::caches`] for the requests that follow no CLIENT CACHING.
    Session { caches_by_default: bool },
    /// The same for several shards. All requests run as one transaction, or none runs.
    Bundle,
    /// WATCH. The owner sends `Watching`.
    Watch,
    /// WATCH for keys that were first watched at this position. A write since then counts as a change.
    WatchAgain { since: LogPosition },
    /// Reads that may show no write behind this position. Needs [`LinkVersion::SHARES`].
    Read { since: LogPosition },
    /// The requests are a share, which the owner only logs. The one reply is a [`ShareReport`](crate::ShareReport). It and the next three
    /// need the same version.
    Prepare { id: ShareId },
    /// Runs the share with this address. The one reply is an array, or a null if the replies are gone.
    /// That of a transaction runs at `instant`.
    RunShare { id: ShareId, slot: u16, instant: UnixMs },
    /// The one reply is a [`ShareReport`](crate::ShareReport). Only a node may ask.
    AskShare { id: ShareId, address: ShareAddress },
    /// Ends a prepared share, or is handed back.
    Withdraw { id: ShareId },
}

wire!(enum BatchKind {
    0 => Simple {},
    1 => Session { caches_by_default },
    2 => Bundle {},
    3 => Watch {},
    4 => WatchAgain { since },
    5 => Read { since },
    6 => Prepare { id },
    7 => RunShare { id, slot, instant },
    8 => AskShare { id, address },
    9 => Withdraw { id },
});

/// The outcome of a batch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct End {
    /// The reason why the last `rest` bytes of the requests were not run.
    pub stop: Option<Stop>,
    pub rest: u64,
    /// If it is not empty, this request takes the place of the batch: a blocked request with the time that it has left.
    pub again: Vec<u8>,
    /// The database that is selected now.
    pub db: u16,
    /// The slots that the reply to KEYS or DBSIZE covers; see [`Coverage`](crate::Coverage).
    pub coverage: u64,
    /// The node's replicas, outside of a cluster.
    pub replicas: Vec<Address>,
    /// Set if a request has run on several shards.
    pub span: Option<Span>,
}

/// The effect of requests on several shards on the later ones of their client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub has_written: bool,
    pub reads: Reads,
}

/// Whether a client that caches keys will hear of changes to those that it has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Reads {
    #[default]
    None,
    Tracked,
    Untracked,
}

impl Span {
    pub fn and(self, other: Span) -> Span {
        Span { has_written: self.has_written || other.has_written, reads: self.reads.max(other.reads) }
    }
}

/// Why an owner has not run a request. Nothing of it was done.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Stop {
    /// A failover or a slot move is under way, or the gateway's slot map is old.
    Wait,
    /// The node is a replica of this one.
    Follows(Address),
    /// The keys have moved to this node, but not their slot yet.
    Ask(Address),
    /// The node lacks the source of a script.
    NoScript,
    /// The request needs other shards too. Only a node of 0.1.0 tells its gateway so; later ones coordinate it.
    Spans,
    /// The node answers only with this error now.
    Refused(Vec<u8>),
    /// The batch's incarnation is fenced.
    Fenced,
    /// The reply would show a write behind the position of its [`BatchKind::Read`].
    Disturbed,
}

/// Room for the length of a text, and for the short fields behind it.
const TRAILING_BYTES: usize = 64;

pub(crate) struct Writer<'o>(pub(crate) &'o mut Vec<u8>);

impl Writer<'_> {
    pub(crate) fn number(&mut self, number: impl Into<u64>) -> &mut Self {
        let mut number = number.into();
        while number >= 0x80 {
            self.0.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.0.push(number as u8);
        self
    }

    fn kind(&mut self, kind: u8) -> &mut Self {
        self.number(kind)
    }

    fn text(&mut self, text: &[u8]) -> &mut Self {
        // Otherwise the next field would copy a long text into a buffer of twice its size.
        self.0.reserve(text.len() + TRAILING_BYTES);
        self.number(text.len() as u64).0.extend_from_slice(text);
        self
    }

    fn value(&mut self, value: &impl Wire) -> &mut Self {
        value.put(self.0);
        self
    }

    fn texts(&mut self, texts: &[&[u8]]) -> &mut Self {
        texts.iter().fold(self.number(texts.len() as u64), |writer, text| writer.text(text))
    }

    fn option<T>(&mut self, option: Option<T>, write: impl FnOnce(&mut Self, T) -> &mut Self) -> &mut Self {
        match option {
            Some(value) => write(self.number(true), value),
            None => self.number(false),
        }
    }

    fn version(&mut self, version: LinkVersion) -> &mut Self {
        if version == LinkVersion::FEEDS { self } else { self.number(version.0) }
    }

    fn address(&mut self, address: &Address) -> &mut Self {
        self.text(address.host.as_bytes()).number(address.port)
    }

    fn profile(&mut self, profile: &Profile<'_>) -> &mut Self {
        self.number(profile.id).text(profile.address).text(profile.name);
        self.option(profile.user, |writer, user| writer.text(user.name).text(user.rules));
        self.option(profile.tracking.as_ref(), |writer, tracking| {
            writer.number(tracking.noloop).texts(&tracking.prefixes)
        });
        if let Some(proxied) = &profile.proxied {
            self.value(proxied);
        }
        self
    }

    fn batch(&mut self, batch: &Batch<'_>) -> &mut Self {
        self.number(batch.db).number(batch.is_resp3).number(batch.no_touch).option(batch.waits, Writer::number);
        self.number(batch.caches).number(batch.is_asking).number(batch.is_for_any_node);
        self.number(batch.watch).number(batch.is_watch_broken).number(batch.written);
        self.option(batch.scripts.as_deref(), Writer::texts).option(batch.queue, Writer::text).text(batch.requests);
        let tells_effects = batch.is_repeatable || batch.tag.is_some();
        if !batch.watched.is_empty() || tells_effects {
            self.number(batch.watched.len() as u64);
        }
        for (db, key) in &batch.watched {
            self.number(*db).text(key);
        }
        if tells_effects {
            self.number(batch.is_repeatable);
        }
        if let Some(tag) = batch.tag {
            self.value(&tag.incarnation).number(tag.number);
        }
        self
    }

    fn end(&mut self, end: &End) -> &mut Self {
        self.option(end.stop.as_ref(), |writer, stop| match stop {
            Stop::Wait => writer.kind(0),
            Stop::Follows(address) => writer.kind(1).address(address),
            Stop::Ask(address) => writer.kind(2).address(address),
            Stop::NoScript => writer.kind(3),
            Stop::Spans => writer.kind(4),
            Stop::Refused(error) => writer.kind(5).text(error),
            Stop::Fenced => writer.kind(6),
            Stop::Disturbed => writer.kind(7),
        });
        self.number(end.rest).text(&end.again).number(end.db).number(end.coverage);
        end.replicas.iter().fold(self.number(end.replicas.len() as u64), Writer::address);
        end.span.iter().fold(self, |writer, span| writer.number(span.has_written).kind(span.reads as u8))
    }
}

pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

type Read<T> = Result<T, Malformed>;

impl<'a> Reader<'a> {
    pub(crate) fn number<T: TryFrom<u64>>(&mut self) -> Read<T> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = *self.0.split_off_first().ok_or(Malformed)?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return T::try_from(number).map_err(|_| Malformed);
            }
        }
        Err(Malformed)
    }

    fn value<T: Wire>(&mut self) -> Read<T> {
        T::take(&mut self.0).ok_or(Malformed)
    }

    fn flag(&mut self) -> Read<bool> {
        Ok(self.number::<u8>()? != 0)
    }

    fn text(&mut self) -> Read<&'a [u8]> {
        let len: usize = self.number()?;
        self.0.split_off(..len).ok_or(Malformed)
    }

    fn list<T>(&mut self, read: impl Fn(&mut Self) -> Read<T>) -> Read<Vec<T>> {
        (0..self.number::<u64>()?).map(|_| read(self)).collect()
    }

    /// A field that earlier versions lack, so that the message ends before it.
    fn added<T>(&mut self, read: impl FnOnce(&mut Self) -> Read<T>) -> Read<Option<T>> {
        (!self.0.is_empty()).then(|| read(self)).transpose()
    }

    fn version(&mut self) -> Read<LinkVersion> {
        Ok(self.added(Reader::number)?.map_or(LinkVersion::FEEDS, LinkVersion))
    }

    fn span(&mut self) -> Read<Span> {
        let has_written = self.flag()?;
        let all = [Reads::None, Reads::Tracked, Reads::Untracked];
        Ok(Span { has_written, reads: *all.get(self.number::<usize>()?).ok_or(Malformed)? })
    }

    fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Read<T>) -> Read<Option<T>> {
        self.flag()?.then(|| read(self)).transpose()
    }

    fn address(&mut self) -> Read<Address> {
        Ok(Address { host: std::str::from_utf8(self.text()?).map_err(|_| Malformed)?.into(), port: self.number()? })
    }

    fn profile(&mut self) -> Read<Profile<'a>> {
        Ok(Profile {
            id: self.number()?,
            address: self.text()?,
            name: self.text()?,
            user: self.option(|reader| Ok(AclUser { name: reader.text()?, rules: reader.text()? }))?,
            tracking: self.option(|reader| {
                Ok(TrackingOptions { noloop: reader.flag()?, prefixes: reader.list(Reader::text)? })
            })?,
            proxied: self.added(Reader::value)?,
        })
    }

    fn topic(&mut self) -> Read<Topic> {
        let all = [Topic::Channel, Topic::Pattern, Topic::ShardChannel, Topic::Commands];
        all.get(self.number::<usize>()?).copied().ok_or(Malformed)
    }

    fn batch(&mut self, kind: BatchKind) -> Read<Batch<'a>> {
        Ok(Batch {
            kind,
            addresses: if matches!(kind, BatchKind::Prepare { .. }) { self.value()? } else { Vec::new() },
            related_slots: if matches!(kind, BatchKind::Prepare { .. }) { self.value()? } else { Vec::new() },
            db: self.number()?,
            is_resp3: self.flag()?,
            no_touch: self.flag()?,
            waits: self.option(Reader::flag)?,
            caches: self.flag()?,
            is_asking: self.flag()?,
            is_for_any_node: self.flag()?,
            watch: self.number()?,
            is_watch_broken: self.flag()?,
            written: self.number()?,
            scripts: self.option(|reader| reader.list(Reader::text))?,
            queue: self.option(Reader::text)?,
            requests: self.text()?,
            watched: self
                .added(|reader| reader.list(|reader| Ok((reader.number()?, reader.text()?))))?
                .unwrap_or_default(),
            is_repeatable: self.added(Reader::flag)?.unwrap_or_default(),
            tag: self.added(|reader| Ok(Tag { incarnation: reader.value()?, number: reader.number()? }))?,
        })
    }

    fn stop(&mut self) -> Read<Stop> {
        Ok(match self.number::<u8>()? {
            0 => Stop::Wait,
            1 => Stop::Follows(self.address()?),
            2 => Stop::Ask(self.address()?),
            3 => Stop::NoScript,
            4 => Stop::Spans,
            5 => Stop::Refused(self.text()?.to_vec()),
            6 => Stop::Fenced,
            7 => Stop::Disturbed,
            _ => return Err(Malformed),
        })
    }

    fn end(&mut self) -> Read<End> {
        Ok(End {
            stop: self.option(Reader::stop)?,
            rest: self.number()?,
            again: self.text()?.to_vec(),
            db: self.number()?,
            coverage: self.number()?,
            replicas: self.list(Reader::address)?,
            span: self.added(Reader::span)?,
        })
    }
}

impl<'a> Message<'a> {
    /// Precedes the `Close` of a remote session that has exceeded an output limit. A gateway that takes it for any other output closes the
    /// client too, because its batch has replied.
    pub const OVERFLOW: Message<'a> = Message::Output { has_pushes: false, bytes: &[] };

    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut writer = Writer(out);
        match self {
            Message::Ping => writer.kind(0),
            Message::Rest => writer.kind(30),
            Message::Pong => writer.kind(1),
            Message::Profile(profile) => writer.kind(2).profile(profile),
            Message::Listen { topic, is_on, names } => writer.kind(3).kind(*topic as u8).number(*is_on).texts(names),
            Message::Run(batch) if batch.kind == BatchKind::Simple => writer.kind(4).batch(batch),
            Message::Run(batch @ Batch { kind: BatchKind::Prepare { .. }, .. }) => {
                writer.kind(23).value(&batch.kind).value(&batch.addresses).value(&batch.related_slots).batch(batch)
            }
            Message::Run(batch) => writer.kind(23).value(&batch.kind).batch(batch),
            Message::Output { has_pushes, bytes } => writer.kind(5).number(*has_pushes).text(bytes),
            Message::End(end) => writer.kind(6).end(end),
            Message::Close => writer.kind(7),
            Message::Recall => writer.kind(8),
            Message::Open => writer.kind(9),
            Message::Grant(grant) => writer.kind(10).value(grant),
            Message::Blocked { request, time_left } => writer.kind(11).text(request).value(time_left),
            Message::Ask(query) => writer.kind(12).value(query),
            Message::Answer { id, finding } => writer.kind(13).number(*id).value(finding),
            Message::CarryMessages => writer.kind(14),
            Message::Layout(layout) => writer.kind(15).value(layout),
            Message::Report(report) => writer.kind(26).value(&**report),
            Message::Dismiss { error } => writer.kind(16).text(error),
            Message::Hello { key, version } => writer.kind(9).value(key).version(*version),
            Message::Welcome { welcome, version } => writer.kind(17).value(welcome).version(*version),
            Message::Change { number, topic, is_on, names } => {
                writer.kind(27).number(*number).kind(*topic as u8).number(*is_on).texts(names)
            }
            Message::ChangeRefused { number } => writer.kind(28).number(*number),
            Message::Directives(directives) => writer.kind(29).value(directives),
            Message::Stamp { clock_id, micros } => writer.kind(35).value(clock_id).number(*micros),
            Message::Room { limit } => writer.kind(57).number(*limit),
            Message::Forget { key } => writer.kind(18).value(key),
            Message::FeedRequest(request) => writer.kind(19).value(request),
            Message::FeedReply(reply) => writer.kind(20).value(reply),
            Message::AskUnlogged => writer.kind(21),
            Message::AskInvalidation => writer.kind(25),
            Message::Watching(position) => writer.kind(24).value(position),
            Message::Unlogged { age_micros } => writer.kind(22).number(*age_micros),
            Message::LogEnd(position) => writer.kind(40).value(position),
            Message::EndShares(ids) => writer.kind(41).value(ids),
        };
    }

    pub fn decode(bytes: &'a [u8]) -> Result<Message<'a>, Malformed> {
        let mut reader = Reader(bytes);
        Ok(match reader.number::<u8>()? {
            0 => Message::Ping,
            30 => Message::Rest,
            1 => Message::Pong,
            2 => Message::Profile(reader.profile()?),
            3 => Message::Listen { topic: reader.topic()?, is_on: reader.flag()?, names: reader.list(Reader::text)? },
            4 => Message::Run(reader.batch(BatchKind::Simple)?),
            5 => Message::Output { has_pushes: reader.flag()?, bytes: reader.text()? },
            6 => Message::End(reader.end()?),
            7 => Message::Close,
            8 => Message::Recall,
            9 => match reader.value() {
                Ok(key) => Message::Hello { key, version: reader.version()? },
                Err(Malformed) => Message::Open,
            },
            10 => Message::Grant(reader.value()?),
            11 => Message::Blocked { request: reader.text()?, time_left: reader.value()? },
            12 => Message::Ask(reader.value()?),
            13 => Message::Answer { id: reader.number()?, finding: reader.value()? },
            14 => Message::CarryMessages,
            15 => Message::Layout(reader.value()?),
            16 => Message::Dismiss { error: reader.text()? },
            17 => Message::Welcome { welcome: reader.value()?, version: reader.version()? },
            57 => Message::Room { limit: reader.number()? },
            18 => Message::Forget { key: reader.value()? },
            19 => Message::FeedRequest(reader.value()?),
            20 => Message::FeedReply(reader.value()?),
            21 => Message::AskUnlogged,
            22 => Message::Unlogged { age_micros: reader.number()? },
            23 => {
                let kind = reader.value()?;
                Message::Run(reader.batch(kind)?)
            }
            24 => Message::Watching(reader.value()?),
            25 => Message::AskInvalidation,
            26 => Message::Report(Box::new(reader.value()?)),
            27 => Message::Change {
                number: reader.number()?,
                topic: reader.topic()?,
                is_on: reader.flag()?,
                names: reader.list(Reader::text)?,
            },
            28 => Message::ChangeRefused { number: reader.number()? },
            29 => Message::Directives(reader.value()?),
            40 => Message::LogEnd(reader.value()?),
            35 => Message::Stamp { clock_id: reader.value()?, micros: reader.number()? },
            41 => Message::EndShares(reader.value()?),
            _ => return Err(Malformed),
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::*;

    fn samples_behind_welcome() -> Vec<Message<'static>> {
        let id = quorate_stdx::ReplId::random(&mut Rng::new(2));
        let position = LogPosition { shard: id, branch: id, offset: 9 };
        let start = feed::Start { feed: 1, positions: vec![position], has_subscribers: true, barrier: 2 };
        let message = feed::LoggedMessage {
            offset: quorate_stdx::Offset(8),
            is_sharded: true,
            channel: vec![1],
            payload: vec![2],
        };
        let welcome = Welcome { has_feed: true, is_standby: false, timeout_secs: 3, reported_version: 4 };
        vec![
            Message::Welcome { welcome, version: LinkVersion::FEEDS },
            Message::Change { number: 300, topic: Topic::Pattern, is_on: true, names: vec![b"a*"] },
            Message::ChangeRefused { number: 300 },
            Message::Directives(vec![Directive { name: "timeout".to_owned(), value: vec![b'5'] }]),
            Message::FeedRequest(feed::Request::StartBarrier {
                start: feed::StartBarrier { number: 3, read_at_micros: 9, channels: Some(vec![b"news".to_vec()]) },
            }),
            Message::FeedReply(feed::Reply::Overtaking { feed: 1, barrier: 3, messages: Vec::new() }),
            Message::Forget { key: 4 },
            Message::Room { limit: 1 << 40 },
            Message::Report(Box::new(ProxyReport { machine: "web1".to_owned(), ..ProxyReport::default() })),
            Message::FeedRequest(feed::Request::Start { start }),
            Message::FeedReply(feed::Reply::Messages { feed: 1, messages: vec![message], position, barrier: Some(2) }),
            Message::FeedReply(feed::Reply::End { feed: 1, why: feed::Ending::Gap }),
            Message::AskUnlogged,
            Message::Unlogged { age_micros: 500 },
            Message::Stamp { clock_id: u64::MAX, micros: 500 },
            Message::AskInvalidation,
            Message::Watching(position),
            Message::Run(Batch { kind: BatchKind::WatchAgain { since: position }, ..Batch::default() }),
        ]
    }

    fn samples() -> Vec<Message<'static>> {
        let address = Address { host: "::1".into(), port: 65535 };
        let tracking = Some(TrackingOptions { noloop: true, prefixes: vec![b"", b"a:"] });
        let profile = Profile {
            proxied: None,
            id: u64::MAX,
            address: b"1.2.3.4:5",
            name: b"n",
            user: Some(AclUser { name: b"u", rules: b"+get" }),
            tracking,
        };
        let scripts = Some(vec![&b"return 1"[..]]);
        let queue = Some(&b"PING\r\n"[..]);
        let batch =
            Batch { db: 300, waits: Some(false), watch: 7, scripts, queue, requests: &[9; 200], ..Batch::default() };
        let mut samples = vec![
            Message::Ping,
            Message::Rest,
            Message::Pong,
            Message::Close,
            Message::Recall,
            Message::Profile(profile),
            Message::Run(batch),
        ];
        samples.push(Message::Listen { topic: Topic::ShardChannel, is_on: true, names: vec![b"news"] });
        samples.push(Message::Output { has_pushes: true, bytes: b"+OK\r\n" });
        samples.extend(samples_behind_welcome());
        let id = quorate_stdx::ReplId::random(&mut Rng::new(1));
        let from = crate::LogPosition { shard: id, branch: id, offset: 9 };
        let time_left = Some(TimeLeft { millis: 1500, word: 2, is_in_seconds: true });
        let outcomes = vec![crate::BatchOutcome::NotRun, crate::BatchOutcome::Ran { replies: b":1\r\n".to_vec() }];
        let node = crate::LayoutNode {
            id: "id".to_owned(),
            host: "::1".to_owned(),
            port: 6380,
            slots: quorate_stdx::Slots::of_range(5, 9),
            epoch: 7,
            has_failed: true,
        };
        samples.push(Message::Layout(Layout { nodes: vec![node] }));
        samples.push(Message::CarryMessages);
        samples.push(Message::Dismiss { error: b"NOPERM" });
        samples.push(Message::Open);
        samples.push(Message::Grant(Grant { incarnation: 3, receipts_from: Some(from) }));
        samples.push(Message::Blocked { request: b"BLPOP jobs 2\r\n", time_left });
        samples.push(Message::Ask(StatusQuery {
            id: 1,
            incarnation: 3,
            numbers: vec![4, 5],
            is_about_decisions: false,
            from,
        }));
        samples.push(Message::Answer { id: 1, finding: Finding::Outcomes { outcomes } });
        let follows = Stop::Follows(address.clone());
        let ask = Stop::Ask(address.clone());
        let refused = Stop::Refused(b"BUSY".to_vec());
        for stop in [Stop::Wait, follows, ask, Stop::NoScript, Stop::Spans, Stop::Fenced, Stop::Disturbed, refused] {
            let replicas = vec![address.clone()];
            samples.push(Message::End(End {
                stop: Some(stop),
                rest: 5,
                again: vec![1],
                db: 2,
                coverage: 3,
                replicas,
                span: None,
            }));
        }
        samples
    }

    #[test]
    fn each_message_survives_its_encoding_and_no_beginning_of_it_is_a_message() {
        for message in samples() {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(Message::decode(&bytes), Ok(message));
            assert!((0..bytes.len()).all(|len| Message::decode(&bytes[..len]).is_err()));
        }
    }

    #[test]
    fn the_fields_that_earlier_versions_lack_follow_all_others() {
        let watched = vec![(3, &b"key"[..])];
        let span = Some(Span { has_written: true, reads: Reads::Untracked });
        let tag = Some(Tag { incarnation: u64::MAX, number: 300 });
        let proxied = Some(Proxied { key: 5, login: Some(ClientLogin { user: vec![1], password: vec![2] }) });
        let hello = |version| Message::Hello { key: 6, version };
        let welcome = |version| Message::Welcome { welcome: Welcome::default(), version };
        for (new, old) in [
            (hello(LinkVersion::FEEDS), Message::Open),
            (hello(LinkVersion::NEWEST), hello(LinkVersion::FEEDS)),
            (welcome(LinkVersion::NEWEST), welcome(LinkVersion::FEEDS)),
            (Message::Profile(Profile { proxied, ..Profile::default() }), Message::Profile(Profile::default())),
            (Message::Run(Batch { tag, ..Batch::default() }), Message::Run(Batch::default())),
            (Message::Run(Batch { is_repeatable: true, ..Batch::default() }), Message::Run(Batch::default())),
            (Message::Run(Batch { watched, ..Batch::default() }), Message::Run(Batch::default())),
            (Message::End(End { span, ..End::default() }), Message::End(End::default())),
        ] {
            let mut long = Vec::new();
            let mut short = Vec::new();
            new.encode(&mut long);
            old.encode(&mut short);
            assert!(long.starts_with(&short) && Message::decode(&long) == Ok(new));
        }
    }

    #[test]
    fn changed_bytes_are_refused_or_give_a_message_that_can_be_encoded() {
        let mut rng = Rng::new(1);
        for message in samples().iter().cycle().take(20_000) {
            let mut bytes = Vec::new();
            let mut again = Vec::new();
            message.encode(&mut bytes);
            let at = rng.below(bytes.len().min(32) as u64) as usize;
            bytes[at] = rng.below(256) as u8;
            let Ok(changed) = Message::decode(&bytes) else { continue };
            changed.encode(&mut again);
            assert_eq!(Message::decode(&again), Ok(changed));
        }
    }
}
