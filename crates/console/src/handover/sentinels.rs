//! A handover under Sentinels. Their hellos on the primary tell where they are. There are three ways to ask one, and the
//! first that works is used:
//!
//! 1. `SENTINEL FAILOVER NAME COORDINATED`: the Sentinel sends FAILOVER to the primary.
//! 2. The same request as a message on the channel of hellos, which needs no login. Only Quorate's Sentinels read it.
//! 3. `SENTINEL FAILOVER NAME` promotes a replica without asking the primary. So the primary holds writes first, and the
//!    order follows when the replicas have all of them. Afterwards the primary is told to follow.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quorate_resp::Reply;
use quorate_topology::Hello;
use quorate_topology::handover::{self, FailoverState, HELLO, SentinelView, ServerState};
use quorate_topology::{Address, Attached};
use tokio::time::{Instant, sleep, timeout};

use super::hold::Hold;
use super::peer::{Failure, Peer};
use super::{Handover, LOOK_PAUSE, RETRY_PAUSE};
use crate::watch::message_of;

/// The time in which each Sentinel is heard. They send a hello every 2 s.
const HELLO_WAIT: Duration = Duration::from_millis(4500);
/// The time that a Sentinel has to act on a message, before the next one is asked.
const REACTION_WAIT: Duration = Duration::from_secs(1);
/// The number of messages without an effect after which no Sentinel is expected to read them.
const MESSAGES: usize = 5;
/// The wait for replicas that a Sentinel would promote only if its favourites failed.
const STRAGGLER_WAIT: Duration = Duration::from_secs(1);
/// The time in which Redis' Sentinels demote an old primary after a failover, with a margin. They need up to 18 s.
const DEMOTION_WAIT: Duration = Duration::from_secs(30);
/// The maximum number of Sentinels that are recorded.
const SENTINELS_MAX: usize = 64;

/// The last hello of each Sentinel, by its ID.
type Heard = RefCell<BTreeMap<String, Hello>>;

/// A Sentinel that accepts our login, and takes the old primary for the primary.
struct Sentinel<'a> {
    peer: Peer<'a>,
    name: String,
    view: SentinelView,
}

/// The result of the search for a Sentinel.
enum Found<'a> {
    Ready(Box<Sentinel<'a>>),
    /// Those that answer are busy with a failover, in TILT mode, or name another primary.
    Busy,
    Nobody(Failure),
}

impl<'a> Handover<'a> {
    /// Returns false if no Sentinel watches the primary.
    pub(super) async fn hand_over_under_sentinels(&mut self, state: &ServerState) -> Result<bool> {
        let listeners = match self.old.ask(&["PUBSUB", "NUMSUB", HELLO]).await {
            Ok(Reply::Array(items)) if let [_, Reply::Int(count)] = items[..] => usize::try_from(count).unwrap_or(0),
            _ => 0,
        };
        // After a failover, the Sentinels may need a moment to subscribe again.
        if listeners == 0 && !state.has_heard_sentinel {
            return Ok(false);
        }
        self.look_for_replicas().await?;
        let heard = Heard::default();
        let mut listener = self.old.another();
        listener.ask(&["SUBSCRIBE", HELLO]).await.context("can't find the Sentinels")?;
        tokio::select! {
            never = listen(listener, &heard) => match never {},
            done = self.hand_over_among(&heard, listeners, &state.run_id) => done,
        }
    }

    async fn hand_over_among(&mut self, heard: &Heard, listeners: usize, run_id: &str) -> Result<bool> {
        let until = Instant::now() + HELLO_WAIT;
        self.publish(None, run_id).await;
        let epoch = loop {
            if let Some(epoch) = heard.borrow().values().map(|hello| hello.config_epoch).max() {
                break epoch;
            }
            if Instant::now() >= until {
                return Ok(false);
            }
            self.wait_for("the hello of a Sentinel", LOOK_PAUSE).await;
            // The whole deployment may be stopping.
            self.look_for_replicas().await?;
        };
        self.ask_until_replaced(heard, run_id).await?;
        self.hold = Hold::Over;
        // The server may stop before its Sentinels tell it to store its new role. Without a file it refuses.
        let _ = self.old.ask(&["CONFIG", "REWRITE"]).await;
        // If the server stopped now, a majority that has not heard of the failover could start another one.
        let until = Instant::now() + HELLO_WAIT;
        let informed = || heard.borrow().values().filter(|hello| hello.config_epoch > epoch).count();
        while informed() <= listeners / 2 && Instant::now() < until {
            sleep(LOOK_PAUSE).await;
        }
        Ok(true)
    }

    async fn ask_until_replaced(&mut self, heard: &Heard, run_id: &str) -> Result<()> {
        let mut messages = 0;
        let mut may_coordinate = true;
        loop {
            let state = self.look_for_replicas().await?;
            if state.is_replaced() {
                return Ok(());
            }
            let hellos: Vec<Hello> = heard.borrow().values().cloned().collect();
            let failure = match self.find(&hellos, run_id).await {
                Found::Ready(mut sentinel) if state.failover == FailoverState::None => {
                    let attempt = self.ask_sentinel(&mut sentinel, &hellos, &mut may_coordinate).await;
                    match attempt.map_err(|error| error.downcast()) {
                        Ok(()) => continue,
                        Err(Ok(failure)) if self.hold == Hold::None => failure,
                        Err(Ok(failure)) => return Err(Failure::into(failure)),
                        Err(Err(error)) => return Err(error),
                    }
                }
                Found::Ready(_) | Found::Busy => {
                    self.wait_for("a Sentinel that names this primary, and has no other failover", RETRY_PAUSE).await;
                    continue;
                }
                Found::Nobody(failure) => failure,
            };
            if failure.will_pass() {
                (self.tell)(&format!("{failure}; trying again"));
                self.wait_for(format!("a Sentinel to agree ({failure})"), RETRY_PAUSE).await;
            } else if messages < MESSAGES {
                self.ask_by_message(&hellos[messages % hellos.len()], run_id).await?;
                messages += 1;
            } else {
                bail!("no Sentinel takes the order: {failure}");
            }
        }
    }

    /// Asks all Sentinels at once, and returns the first that can start a failover. `hellos` is not empty.
    async fn find(&self, hellos: &[Hello], run_id: &str) -> Found<'a> {
        let logins = self.routes.sentinels;
        let ask = async |hello: &Hello| -> Result<Option<Sentinel<'a>>, Failure> {
            let mut peer = Peer::at(hello.sentinel.clone(), logins);
            let view = SentinelView::read(&peer.ask(&["SENTINEL", "MASTER", &hello.name]).await?);
            // In TILT mode, a Sentinel accepts the order and waits for up to 30 s. The login may lack the right to INFO.
            let info = peer.ask(&["INFO", "sentinel"]).await;
            let is_tilted = info.is_ok_and(|info| handover::is_in_tilt(&info));
            let view = view.filter(|view| view.run_id == run_id && !view.is_failing_over && !is_tilted);
            Ok(view.map(|view| Sentinel { peer, name: hello.name.clone(), view }))
        };
        let mut answers: FuturesUnordered<_> = hellos.iter().map(ask).collect();
        let mut found = None;
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(sentinel)) => return Found::Ready(Box::new(sentinel)),
                Ok(None) => found = Some(Found::Busy),
                Err(failure) => found = found.or(Some(Found::Nobody(failure))),
            }
        }
        found.unwrap_or(Found::Busy)
    }

    /// Makes one attempt. The next look at the primary shows whether it has succeeded.
    async fn ask_sentinel(
        &mut self,
        sentinel: &mut Sentinel<'_>,
        hellos: &[Hello],
        may_coordinate: &mut bool,
    ) -> Result<()> {
        let replicas = sentinel.peer.ask(&["SENTINEL", "SLAVES", &sentinel.name]).await?;
        let favourites = handover::favourites(&replicas).with_context(|| self.all_excluded())?;
        if *may_coordinate {
            *may_coordinate = self.coordinate(sentinel).await?;
        } else if favourites.is_empty() {
            self.wait_for(format!("{} to know a replica that is up", sentinel.peer), RETRY_PAUSE).await;
        } else if let Some(replica) = self.remembered_as_primary(hellos, &favourites).await {
            self.wait_for(format!("all Sentinels to know that {replica} is a replica"), RETRY_PAUSE).await;
        } else if let Err(error) = self.hold_and_promote(sentinel, &favourites).await {
            // If the hold must stay, the caller ends the handover and says so.
            let _ = self.release().await;
            return Err(error);
        }
        Ok(())
    }

    /// Sentinels that don't answer soon are left out.
    async fn remembered_as_primary(&self, hellos: &[Hello], candidates: &[Address]) -> Option<Address> {
        let ask = async |hello: &Hello| {
            let mut peer = Peer::at(hello.sentinel.clone(), self.routes.sentinels);
            let replicas = timeout(REACTION_WAIT, peer.ask(&["SENTINEL", "SLAVES", &hello.name])).await.ok()?.ok()?;
            handover::remembered_as_primary(&replicas, candidates)
        };
        join_all(hellos.iter().map(ask)).await.into_iter().flatten().next()
    }

    /// Returns false if this way does not work: the Sentinel does not know it, or the primary refuses its FAILOVER.
    async fn coordinate(&mut self, sentinel: &mut Sentinel<'_>) -> Result<bool> {
        let words = ["SENTINEL", "FAILOVER", &sentinel.name, "COORDINATED"];
        self.hold = Hold::Requested;
        match sentinel.peer.ask(&words).await {
            Err(failure) if !failure.is_ambiguous() => {
                self.hold = Hold::None;
                return if failure.says(&["wrong number", "syntax"]) { Ok(false) } else { Err(failure.into()) };
            }
            _ => self.announce(&sentinel.peer, &words),
        }
        loop {
            let is_trying = sentinel.is_failing_over().await.unwrap_or(false);
            if self.follow_failover().await? {
                return Ok(true);
            }
            if !is_trying {
                self.hold = Hold::None;
                return Ok(false);
            }
            self.wait_for(format!("the FAILOVER of {}", sentinel.peer), LOOK_PAUSE).await;
        }
    }

    async fn ask_by_message(&mut self, sentinel: &Hello, run_id: &str) -> Result<()> {
        (self.tell)(&format!("{}: a request for a failover, on the channel {HELLO}", sentinel.sentinel));
        self.hold = Hold::Requested;
        self.publish(Some(&sentinel.id), run_id).await;
        let until = Instant::now() + REACTION_WAIT;
        while !self.follow_failover().await? && Instant::now() < until {
            self.wait_for(format!("the FAILOVER of {}", sentinel.sentinel), LOOK_PAUSE).await;
        }
        self.hold = Hold::None;
        Ok(())
    }

    async fn publish(&mut self, sentinel: Option<&str>, run_id: &str) {
        // A message that can't be sent is like one that no Sentinel reads.
        let _ = self.old.ask(&["PUBLISH", HELLO, &handover::request(sentinel, run_id, self.time_left())]).await;
    }

    /// Waits for the end of a Sentinel's FAILOVER. Returns false if none has begun.
    async fn follow_failover(&mut self) -> Result<bool> {
        let state = self.look().await?;
        if state.follows.is_none() && state.failover == FailoverState::None {
            return Ok(false);
        }
        self.await_failover(|state| state.replicas.is_empty()).await?;
        Ok(true)
    }

    async fn hold_and_promote(&mut self, sentinel: &mut Sentinel<'_>, favourites: &[Address]) -> Result<()> {
        let where_is = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", &sentinel.name.clone()];
        let before = handover::named_primary(&sentinel.peer.ask(&where_is).await?);
        let mut places = Places::default();
        let replicas = self.look().await?.replicas;
        places.resolve(favourites.iter().chain(replicas.iter().map(|replica| &replica.address))).await;
        // The Sentinel could promote a replica that has lost its link, and lacks writes.
        if let Some(absent) = favourites.iter().find(|wanted| places.find(wanted, &replicas).is_none()) {
            self.wait_for(format!("{absent}, which {} may promote, to be linked", sentinel.peer), RETRY_PAUSE).await;
            return Ok(());
        }
        (self.tell)(&format!("{}: writes wait until the replicas have all of them", self.old));
        self.hold_for(self.time_left()).await?;
        self.await_replicas(favourites, &places, STRAGGLER_WAIT).await?;
        // From the order on, the hold must last until the Sentinels have demoted the primary, even if this process dies.
        let long = sentinel.view.failover_timeout + DEMOTION_WAIT;
        self.hold_for(long).await?;
        self.await_replicas(favourites, &places, Duration::ZERO).await?;
        let held = std::mem::replace(&mut self.hold, Hold::Committed(long));
        let words = ["SENTINEL", "FAILOVER", &sentinel.name];
        self.announce(&sentinel.peer, &words);
        match sentinel.peer.ask(&words).await {
            Err(failure) if !failure.is_ambiguous() && !failure.says(&["INPROG"]) => {
                self.hold = held;
                return Err(failure.into());
            }
            _ => {}
        }
        loop {
            // In this order: a failover that ends between the two questions has changed the address.
            let is_trying = sentinel.is_failing_over().await.unwrap_or(true);
            let named = sentinel.peer.ask(&where_is).await.map(|reply| handover::named_primary(&reply));
            let is_over = match named {
                Ok(Some(new)) if Some(&new) != before.as_ref() => {
                    let words = ["REPLICAOF", &new.host, &new.port.to_string()];
                    self.announce(&self.old, &words);
                    self.old.ask(&words).await.map(|_| true)?
                }
                Ok(Some(_)) if !is_trying => true,
                _ => self.look().await?.is_replaced(),
            };
            if is_over {
                self.hold = held;
                return self.release().await;
            }
            self.wait_for(format!("{} to promote a replica", sentinel.peer), LOOK_PAUSE).await;
        }
    }

    /// Waits until the favourites have all writes, and for at most `extra` until the other replicas have them too.
    async fn await_replicas(&mut self, favourites: &[Address], places: &Places, extra: Duration) -> Result<()> {
        let mut state = self.look().await?;
        let until = Instant::now() + extra;
        let goal = state.offset;
        let has_all = |replica: &Attached| replica.offset >= goal;
        loop {
            let lags = |wanted: &&Address| !places.find(wanted, &state.replicas).is_some_and(has_all);
            match favourites.iter().find(lags) {
                Some(slow) => self.wait_for(format!("{slow} to receive all writes"), LOOK_PAUSE).await,
                // A promotion would make the outcome of these requests unknown.
                None if state.held_replies > 0 => self.wait_for("durable replies to be sent", LOOK_PAUSE).await,
                None if state.replicas.iter().all(has_all) || Instant::now() >= until => return Ok(()),
                None => sleep(LOOK_PAUSE).await,
            }
            state = self.look_for_replicas().await?;
        }
    }
}

impl Sentinel<'_> {
    async fn is_failing_over(&mut self) -> Result<bool, Failure> {
        let reply = self.peer.ask(&["SENTINEL", "MASTER", &self.name]).await?;
        Ok(SentinelView::read(&reply).is_some_and(|view| view.is_failing_over))
    }
}

/// Records hellos, and subscribes again if the connection ends.
async fn listen(mut listener: Peer<'_>, heard: &Heard) -> Infallible {
    loop {
        while let Some(message) = listener.receive().await {
            let Some(hello) = message_of(message).and_then(|(_, payload)| Hello::parse(&payload)) else { continue };
            let mut heard = heard.borrow_mut();
            if heard.len() < SENTINELS_MAX || heard.contains_key(&hello.id) {
                heard.insert(hello.id.clone(), hello);
            }
        }
        while listener.ask(&["SUBSCRIBE", HELLO]).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    }
}

/// The IP addresses of hosts. A Sentinel may know a replica by its address, although the replica announces a name.
#[derive(Default)]
struct Places(BTreeMap<String, BTreeSet<IpAddr>>);

impl Places {
    async fn resolve(&mut self, addresses: impl Iterator<Item = &Address>) {
        for Address { host, port } in addresses {
            let found = tokio::net::lookup_host((host.as_str(), *port)).await;
            self.0.insert(host.clone(), found.into_iter().flatten().map(|address| address.ip()).collect());
        }
    }

    /// The replica that receives the stream at this address.
    fn find<'r>(&self, address: &Address, replicas: &'r [Attached]) -> Option<&'r Attached> {
        let is_same_host = |other: &str| match (self.0.get(&address.host), self.0.get(other)) {
            (Some(one), Some(other)) if !one.is_disjoint(other) => true,
            _ => address.host.eq_ignore_ascii_case(other),
        };
        let mut online = replicas.iter().filter(|replica| replica.state == "online");
        online.find(|replica| replica.address.port == address.port && is_same_host(&replica.address.host))
    }
}
