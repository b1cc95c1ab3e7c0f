//! The state of one monitored primary, with its replicas and the other Sentinels that monitor it. INFO and hellos
//! update it.
//!
//! The decisions are in `down.rs` (is the primary down?), `vote.rs` (which Sentinel leads the failover?), `failover.rs`
//! (the failover itself) and `correct.rs` (which servers follow the wrong primary?). Each of them is a pass over this
//! state. After each input all rules run again, and each schedules its next wake-up.

mod server;

use std::collections::BTreeMap;
use std::net::IpAddr;

use quorate_stdx::{Addr, CopyEnd, Lineage, Mono, ReplId};

pub(crate) use self::server::{Reconfiguration, Server};
use crate::core::{Core, NodeId, Wake};
use crate::event::Level;
use crate::failover::Failover;
use crate::hello::Hello;
use crate::info::{DEFAULT_PRIORITY, Info, Role};
use crate::link::{Care, Credentials, Lost, Node};
use crate::machine::{ConnId, LostReason};
use crate::newcomer::Report;
use crate::restart::DataCheck;
use crate::saved::{SavedPeer, SavedPrimary};
use crate::settings::{Periods, Secret, Watch};
use crate::timeline::Timeline;
use crate::timers::{BUSY_INFO_PERIOD, DATA_CHECK_PERIOD, EAGER_INFO_TIME, PROMOTION_INFO_PERIOD};
use crate::vote::Vote;
use crate::wire::{Answer, Tag};

/// Another Sentinel that monitors the same primary.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) node: Node,
    /// The time at which it last reported its configuration.
    pub(crate) heard: Option<Mono>,
    /// The time at which it was last asked whether the primary is down.
    pub(crate) asked: Option<Mono>,
    /// The last epoch in which it was asked for its vote.
    pub(crate) asked_vote: u64,
    /// The time at which it last answered that the primary is down.
    pub(crate) says_down: Option<Mono>,
    /// Its last vote.
    pub(crate) vote: Option<Vote>,
    /// Whether it was asked for its configuration on the current connection.
    pub(crate) was_asked_where: bool,
    /// The epoch of the failover about whose end it was asked, until it answers.
    pub(crate) asked_outcome: Option<u64>,
    pub(crate) report: Report,
}

pub(crate) struct Primary {
    pub(crate) name: String,
    pub(crate) watch: Watch,
    pub(crate) server: Server,
    pub(crate) replicas: BTreeMap<Addr, Server>,
    pub(crate) peers: BTreeMap<ReplId, Peer>,
    /// The epoch of the failover that promoted this primary.
    pub(crate) config_epoch: u64,
    /// The save point of the configuration. No hello contains the configuration before it is durable.
    pub(crate) config_saved: u64,
    /// This Sentinel's last vote. After a restart only its epoch is known, which suffices to prevent a second vote.
    pub(crate) voted_for: Option<ReplId>,
    pub(crate) last_vote_epoch: u64,
    /// The save point of that vote.
    pub(crate) vote_saved: u64,
    /// Set while this Sentinel may have forgotten votes: the latest end of its abstention.
    pub(crate) newcomer_until: Option<Mono>,
    /// The start of the objective down state; `None` if the quorum does not find the primary down.
    pub(crate) o_down: Option<Mono>,
    pub(crate) failover: Failover,
    /// The replica that an operator has chosen for the present failover.
    pub(crate) target: Option<Addr>,
    /// The lineage for which this Sentinel has chosen the replica of the present failover; `None` if an operator has chosen.
    pub(crate) chosen_copy: Option<Lineage>,
    /// The lineage of the primary's data, as of the last INFO that showed it.
    pub(crate) lineage: Option<Lineage>,
    /// The last time before the present failure at which the primary was alive.
    pub(crate) alive_at: Mono,
    /// Whether the present failover has begun while Redis would still have waited.
    pub(crate) is_early: bool,
    /// This Sentinel starts no failover before this time.
    pub(crate) hold_until: Option<Mono>,
    /// The candidates that have got its vote, and may lead a failover.
    pub(crate) backed: BTreeMap<ReplId, crate::lease::Backing>,
    /// This Sentinel renews no lease before this time. It is set after a restart if the result of an election is
    /// unknown.
    pub(crate) confirms_from: Mono,
    /// The time at which this Sentinel will stand for election, unless something prevents it.
    pub(crate) stands_at: Option<Mono>,
    /// Number of consecutive elections and failovers that have failed.
    pub(crate) failures: u32,
    /// The duration of the last of these elections in which the votes were split.
    pub(crate) split_took: std::time::Duration,
    /// Earlier primaries, the latest first.
    pub(crate) former: Vec<Addr>,
    /// The start of monitoring, or of the last TILT mode. It limits the time for which an unconfirmed address is
    /// withheld from clients.
    pub(crate) since: Mono,
    /// Whether no other Sentinel has confirmed the saved configuration yet.
    pub(crate) is_unconfirmed: bool,
    pub(crate) data_check: DataCheck,
    /// The state in which that check begins again if its verdict no longer holds.
    pub(crate) repeated_check: DataCheck,
    pub(crate) timeline: Timeline,
    /// The time of the next pass.
    pub(crate) wake: Option<Wake>,
}

/// Maximum number of earlier primaries that are remembered.
const FORMER_MAX: usize = 8;

impl Primary {
    pub(crate) fn new(core: &mut Core, name: String, saved: SavedPrimary) -> Primary {
        let last_vote_epoch = saved.leader_epoch.unwrap_or(0);
        let may_lack_votes = core.is_new || saved.leader_epoch.is_none();
        let may_have_elected = last_vote_epoch > saved.config_epoch;
        let election_ends = core.mono() + core.periods.election;
        let checks_data = saved.watch.crash_evidence && !saved.replicas.is_empty();
        let mut primary = Primary {
            server: Server::new(core, saved.addr, true),
            watch: saved.watch,
            replicas: BTreeMap::new(),
            peers: BTreeMap::new(),
            config_epoch: saved.config_epoch,
            config_saved: 0,
            voted_for: None,
            last_vote_epoch,
            vote_saved: 0,
            split_took: std::time::Duration::ZERO,
            newcomer_until: may_lack_votes.then_some(election_ends),
            o_down: None,
            failover: Failover::None,
            target: None,
            chosen_copy: None,
            lineage: None,
            alive_at: core.mono(),
            is_early: false,
            hold_until: None,
            backed: BTreeMap::new(),
            confirms_from: if may_have_elected { election_ends } else { core.mono() },
            stands_at: None,
            failures: 0,
            former: Vec::new(),
            since: core.mono(),
            is_unconfirmed: !saved.peers.is_empty(),
            data_check: if checks_data { DataCheck::Unseen } else { DataCheck::Done },
            repeated_check: DataCheck::Unseen,
            timeline: Timeline::default(),
            wake: None,
            name,
        };
        for addr in saved.replicas {
            primary.add_replica(core, addr);
        }
        for SavedPeer { addr, id } in saved.peers {
            if let Some(id) = id.filter(|id| *id != core.my_id) {
                let peer = Peer::new(core, addr);
                primary.peers.insert(id, peer);
            }
        }
        if may_have_elected {
            primary.back_all_peers(core.mono(), election_ends);
        }
        primary
    }

    /// The part of the state that must survive a restart.
    pub(crate) fn saved(&self) -> SavedPrimary {
        SavedPrimary {
            addr: self.current().clone(),
            watch: self.watch.clone(),
            config_epoch: self.config_epoch,
            leader_epoch: self.newcomer_until.is_none().then_some(self.last_vote_epoch),
            // The promoted replica is already saved as the primary, so save the old primary as a replica.
            replicas: std::iter::once(&self.server.node.addr)
                .chain(self.replicas.iter().filter(|(_, server)| !server.is_unverified).map(|(addr, _)| addr))
                .filter(|addr| *addr != self.current())
                .cloned()
                .collect(),
            peers: self
                .peers
                .iter()
                .map(|(id, peer)| SavedPeer { addr: peer.node.addr.clone(), id: Some(*id) })
                .collect(),
        }
    }

    /// The address that clients get. It is the promoted replica as soon as that reports its new role.
    pub(crate) fn current(&self) -> &Addr {
        self.failover.promoted().unwrap_or(&self.server.node.addr)
    }

    // ---- words ----------------------------------------------------------------------------------------------

    fn shown(&self, core: &Core, addr: &Addr) -> String {
        let Addr { host, port } = core.shown(addr);
        format!("{host} {port}")
    }

    /// `master mymaster 127.0.0.1 6379`
    pub(crate) fn title(&self, core: &Core) -> String {
        format!("master {} {}", self.name, self.shown(core, &self.server.node.addr))
    }

    /// `slave 127.0.0.1:6380 127.0.0.1 6380 @ mymaster 127.0.0.1 6379`
    pub(crate) fn title_of(&self, core: &Core, kind: &str, name: &str, addr: &Addr) -> String {
        let own = self.shown(core, addr);
        let primary = self.shown(core, &self.server.node.addr);
        format!("{kind} {name} {own} @ {} {primary}", self.name)
    }

    pub(crate) fn title_of_replica(&self, core: &Core, addr: &Addr) -> String {
        self.title_of(core, "slave", &addr.to_string(), addr)
    }

    /// Announces an event of this primary, and adds it to the timeline.
    pub(crate) fn announce(&mut self, core: &mut Core, level: Level, name: &'static str, text: String) {
        self.timeline.tell(core.now, format!("{name} {text}"));
        if level == Level::Warning
            && let Some(script) = self.watch.notification_script.clone()
        {
            core.scripts.schedule(vec![script, name.to_owned(), text.clone()], core.mono());
        }
        core.announce(level, name, Some(&self.name), text);
    }

    /// Announces an event whose subject is the primary.
    pub(crate) fn announce_self(&mut self, core: &mut Core, level: Level, name: &'static str) {
        let text = self.title(core);
        self.announce(core, level, name, text);
    }

    /// Announces an event whose subject is a replica.
    pub(crate) fn announce_replica(&mut self, core: &mut Core, level: Level, name: &'static str, addr: &Addr) {
        let text = self.title_of_replica(core, addr);
        self.announce(core, level, name, text);
    }

    // ---- members --------------------------------------------------------------------------------------------

    /// Adds a replica, and returns whether it is new.
    pub(crate) fn add_replica(&mut self, core: &mut Core, addr: Addr) -> bool {
        let is_known = |known: &Addr| core.names.same_place(known, &addr);
        if is_known(&self.server.node.addr) || self.replicas.keys().any(is_known) {
            return false;
        }
        let server = Server::new(core, addr.clone(), false);
        self.replicas.insert(addr, server);
        true
    }

    pub(crate) fn server_by_id(&self, id: NodeId) -> Option<&Server> {
        self.servers().find(|server| server.node.id == id)
    }

    pub(crate) fn server_mut(&mut self, id: NodeId) -> Option<&mut Server> {
        self.servers_mut().find(|server| server.node.id == id)
    }

    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server> {
        std::iter::once(&self.server).chain(self.replicas.values())
    }

    pub(crate) fn servers_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        std::iter::once(&mut self.server).chain(self.replicas.values_mut())
    }

    pub(crate) fn reachable_replicas(&self) -> impl Iterator<Item = &Server> {
        self.replicas.values().filter(|replica| replica.node.is_reachable())
    }

    fn peer_mut(&mut self, id: NodeId) -> Option<(ReplId, &mut Peer)> {
        self.peers.iter_mut().find(|(_, peer)| peer.node.id == id).map(|(id, peer)| (*id, peer))
    }

    /// Number of Sentinels, including this one.
    pub(crate) fn voters(&self) -> usize {
        self.peers.len() + 1
    }

    /// Number of Sentinels in a majority of all known ones.
    pub(crate) fn majority(&self) -> usize {
        self.voters() / 2 + 1
    }

    /// Whether a majority of the Sentinels, including this one, has reported its configuration within three hello
    /// periods. An isolated Sentinel, or one that has just returned, must not trust its own state.
    pub(crate) fn is_sure(&self, core: &Core) -> bool {
        let validity = core.periods.hello_validity();
        self.is_sure_since(Mono(core.mono().0.saturating_sub(validity.as_micros() as u64)))
    }

    /// Like [`Primary::is_sure`], but counts reports since this instant.
    pub(crate) fn is_sure_since(&self, since: Mono) -> bool {
        let fresh =
            |peer: &&Peer| peer.heard.is_some_and(|heard| heard >= since) && peer.node.link.commands.up().is_some();
        self.peers.values().filter(fresh).count() + 1 >= self.majority()
    }

    pub(crate) fn close(&mut self, core: &mut Core) {
        for server in self.servers_mut() {
            server.node.link.close(core, core.mono());
        }
        for peer in self.peers.values_mut() {
            peer.node.link.close(core, core.mono());
        }
    }

    // ---- links ----------------------------------------------------------------------------------------------

    /// The address, the epoch and the configuration of this Sentinel, as one message.
    pub(crate) fn hello(&self, core: &Core) -> Hello {
        // If no address is configured, each link inserts its own local address.
        let host = core.globals.announce_ip.clone().unwrap_or_default();
        Hello {
            from: Addr::new(host, core.globals.announce_port.unwrap_or(core.port)),
            id: core.my_id,
            epoch: core.epoch,
            name: self.name.clone(),
            primary: core.shown(self.current()),
            config_epoch: self.config_epoch,
        }
    }

    pub(crate) fn tend_links(&mut self, core: &mut Core) {
        let hello = core.is_saved(self.config_saved).then(|| self.hello(core));
        let info_period = self.info_period(core);
        let is_newcomer = self.newcomer_until.is_some();
        let signs_with = self.password_at_risk(core);
        let Primary { name, watch, server, replicas, peers, .. } = self;
        let mut care = Care {
            primary: name,
            watch,
            credentials: credentials(&watch.user, &watch.password),
            listens: true,
            info_period: Some(info_period),
            hello: hello.as_ref(),
            signs_with: signs_with.as_ref().map(|Secret(bytes)| bytes.as_slice()),
        };
        for server in std::iter::once(server).chain(replicas.values_mut()) {
            server.node.tend(core, &care);
        }
        let user = core.globals.user.clone();
        let password = core.peer_password();
        let plain = watch.for_sentinels();
        care.credentials = credentials(&user, &password);
        care.listens = false;
        care.signs_with = None;
        care.info_period = None;
        care.watch = &plain;
        for peer in peers.values_mut() {
            peer.node.tend(core, &care);
            if !peer.was_asked_where && peer.node.link.commands.up().is_some() {
                peer.was_asked_where = true;
                let words = crate::wire::words(&["SENTINEL", "MASTER", name]);
                peer.node.send(core, Tag::Configuration, words, &plain);
            }
            if is_newcomer {
                peer.ask_for_known_sentinels(core, name, &plain);
            }
        }
    }

    /// The time between INFO requests. It is shorter while something is happening.
    fn info_period(&self, core: &Core) -> std::time::Duration {
        let is_cut = |server: &Server| server.following().is_some_and(|following| !following.is_linked);
        let has_just_died = self.server.node.link.refused.is_some_and(|at| core.mono().since(at) < EAGER_INFO_TIME);
        if has_just_died && self.has_draining_replica(core) {
            return PROMOTION_INFO_PERIOD.min(core.periods.info);
        }
        if let Some(period) = self.failover.info_period(core.mono()) {
            return period.min(core.periods.info);
        }
        if self.data_check.is_open() && self.server.node.is_reachable() {
            return DATA_CHECK_PERIOD.min(core.periods.info);
        }
        // At the beginning, each INFO may reveal new replicas.
        let is_new = core.mono().since(self.since) < core.periods.info;
        let is_busy =
            is_new || self.server.node.down.is_some() || self.replicas.values().any(is_cut) || self.has_returned();
        if is_busy { core.periods.info.min(BUSY_INFO_PERIOD) } else { core.periods.info }
    }

    fn has_returned(&self) -> bool {
        self.replicas.values().any(|replica| replica.was_primary)
    }

    pub(crate) fn on_opened(&mut self, core: &mut Core, node: NodeId, conn: ConnId, local: Option<IpAddr>) {
        let Primary { name, watch, server, replicas, peers, .. } = self;
        let user = core.globals.user.clone();
        let password = core.peer_password();
        let mut care = Care {
            primary: name,
            watch,
            credentials: credentials(&watch.user, &watch.password),
            listens: true,
            info_period: None,
            hello: None,
            signs_with: None,
        };
        if let Some(server) = std::iter::once(server).chain(replicas.values_mut()).find(|server| server.node.id == node)
        {
            server.node.on_opened(core, conn, local, &care);
        } else if let Some(peer) = peers.values_mut().find(|peer| peer.node.id == node) {
            care.credentials = credentials(&user, &password);
            peer.was_asked_where = false;
            peer.report.was_asked = false;
            peer.asked_outcome = None;
            peer.node.on_opened(core, conn, local, &care);
        }
    }

    pub(crate) fn on_lost(&mut self, core: &mut Core, node: NodeId, conn: ConnId, why: LostReason) {
        let is_primary = self.server.node.id == node;
        let watch = self.watch.clone();
        let (kind, lost, addr) = if let Some(server) = self.server_mut(node) {
            server.leads_since = None;
            let kind = if is_primary { "primary" } else { "replica" };
            (kind, server.node.on_lost(core, conn, why, &watch), server.node.addr.clone())
        } else if let Some((_, peer)) = self.peer_mut(node) {
            ("Sentinel", peer.node.on_lost(core, conn, why, &watch), peer.node.addr.clone())
        } else {
            return;
        };
        if is_primary && lost == Lost::Commands {
            self.on_handover_answered(core, None);
        }
        match lost {
            Lost::Commands => self.timeline.note(core.now, format!("the link to {kind} {addr} closed ({why:?})")),
            Lost::Attempt { is_evidence: true } => {
                self.timeline.note(core.now, format!("{kind} {addr} refuses connections: no process listens there"));
            }
            _ => {}
        }
    }

    pub(crate) fn on_answer(&mut self, core: &mut Core, node: NodeId, tag: Tag, answer: Answer) {
        let now = core.mono();
        let watch = self.watch.clone();
        let is_unfounded =
            matches!(&answer, Answer::Configuration { primary, epoch } if self.is_unfounded(core, primary, *epoch));
        if let Some((id, peer)) = self.peer_mut(node) {
            peer.node.link.on_reply(tag);
            let is_configuration = matches!(answer, Answer::Configuration { .. }) && !is_unfounded;
            match answer {
                Answer::Alive { .. } => peer.node.link.on_pong(now, true),
                Answer::Busy | Answer::Error(_) if tag == Tag::Ping => peer.node.link.on_pong(now, false),
                Answer::Stranger(_) => {
                    peer.node.link.on_pong(now, false);
                    peer.node.link.close(core, now + core.periods.ping);
                }
                Answer::Opinion { is_down, vote } => self.on_opinion(core, id, is_down, vote),
                Answer::Configuration { .. } if is_unfounded => self.check_rumour(),
                Answer::Configuration { primary, epoch } => {
                    peer.heard = Some(now);
                    self.on_configuration(core, id, primary, epoch);
                }
                Answer::Sentinels(ids) => peer.report.knows = Some(ids),
                _ => {}
            }
            if tag == Tag::Outcome {
                self.on_outcome(id, is_configuration);
            }
            core.acted();
            return;
        }
        let Some(server) = self.server_mut(node) else { return };
        server.node.link.on_reply(tag);
        match answer {
            Answer::Alive { serves } => server.on_alive(now, serves),
            Answer::Busy => {
                server.node.link.on_pong(now, false);
                // End a script that blocks its server, once. SCRIPT KILL fails if the script has already written data.
                if server.node.down.is_some() && !server.script_killed {
                    server.script_killed = true;
                    server.node.send(core, Tag::Quiet, crate::wire::words(&["SCRIPT", "KILL"]), &watch);
                }
            }
            Answer::Stranger(error) => {
                server.node.link.on_pong(now, false);
                server.node.link.close(core, now + core.periods.ping);
                let text = format!("{} denies access to this Sentinel: {error}", server.node.addr);
                self.timeline.tell(core.now, text);
            }
            Answer::Stamp(stamp) => server.node.link.on_stamp(now, stamp),
            Answer::Error(error) if tag == Tag::Lease => server.node.link.on_lease_error(&error),
            Answer::Error(_) if tag == Tag::Ping => server.node.link.on_pong(now, false),
            Answer::Error(error) if tag == Tag::Auth => {
                let text = format!("{} refuses the login of this Sentinel: {error}", server.node.addr);
                self.timeline.tell(core.now, text);
            }
            Answer::Error(error) if tag == Tag::Handover => self.on_handover_answered(core, Some(&error)),
            Answer::Done if tag == Tag::Handover => self.on_handover_answered(core, None),
            Answer::Error(error) if tag == Tag::Order => {
                let text = format!("{} refuses an order of this Sentinel: {error}", server.node.addr);
                self.timeline.note(core.now, text);
            }
            Answer::Info(info, text) => self.on_info(core, node, *info, text),
            _ => {}
        }
        core.acted();
    }

    // ---- INFO -----------------------------------------------------------------------------------------------

    fn on_info(&mut self, core: &mut Core, node: NodeId, mut info: Info, text: Vec<u8>) {
        self.finish_if_restarted(core, node, &info);
        let Some(server) = self.server_by_id(node) else { return };
        let addr = server.node.addr.clone();
        self.correct_blank(&mut info);
        let now = core.mono();
        let is_primary = self.server.node.id == node;
        let Some(server) = self.server_mut(node) else { return };
        server.info_at = Some(now);
        server.info_text = text;
        let restarted = server.has_restarted(&info);
        let was_stopped = server.was_stopped();
        server.note_run(&info);
        let followed = server.following().map(|following| following.of.clone());
        let leads = matches!(info.role, Role::Primary { .. });
        let turned = leads != server.says_it_leads;
        if turned {
            server.says_it_leads = leads;
            server.role_since = now;
            server.follows_since = now;
        }
        let known = match &info.role {
            Role::Primary { replicas } if is_primary => replicas.clone(),
            _ => Vec::new(),
        };
        server.info = Some(info.clone());
        if server.following().map(|following| &following.of) != followed.as_ref() {
            server.follows_since = now;
        }
        if restarted {
            server.replica_offset = CopyEnd::ZERO;
        }
        if let Role::Replica(following) = &info.role {
            server.priority = following.priority;
            server.replica_offset = info.offset;
            core.resolve(&following.of.host);
        }
        if restarted && is_primary {
            self.on_restart(core, was_stopped);
        } else if restarted {
            self.announce_replica(core, Level::Notice, "+reboot", &addr);
        }
        if is_primary {
            self.check_data(core);
        }
        if addr == *self.current() {
            self.note_data();
        }
        for replica in known {
            if self.add_replica(core, replica.clone()) {
                core.save();
                self.announce_replica(core, Level::Notice, "+slave", &replica);
            }
        }
        if turned {
            self.announce_role(core, is_primary, leads, &addr);
        }
        self.follow_up(core, node);
    }

    fn announce_role(&mut self, core: &mut Core, is_primary: bool, leads: bool, addr: &Addr) {
        let title = if is_primary { self.title(core) } else { self.title_of_replica(core, addr) };
        let name = if is_primary == leads { "+role-change" } else { "-role-change" };
        let role = if leads { "master" } else { "slave" };
        self.announce(core, Level::Verbose, name, format!("{title} new reported role is {role}"));
    }

    // ---- a new primary --------------------------------------------------------------------------------------

    /// Makes another server the primary. The links and the known state move with the servers. Evidence against the old
    /// primary does not apply to the new one.
    pub(crate) fn switch(&mut self, core: &mut Core, to: &Addr) {
        let text = format!("{} {} {}", self.name, self.shown(core, &self.server.node.addr), self.shown(core, to));
        self.announce(core, Level::Warning, "+switch-master", text);
        let now = core.mono();
        let key = self.replicas.keys().find(|known| core.names.same_place(known, to)).cloned();
        if self.failover.promoted() != Some(to) {
            self.lineage = None;
        }
        let mut promoted = match key.and_then(|key| self.replicas.remove(&key)) {
            Some(server) => server,
            None => Server::new(core, to.clone(), true),
        };
        if promoted.node.down.is_some() {
            // A restart since its last INFO may have come before the promotion, and then says nothing against its data.
            promoted.run_id = None;
        }
        promoted.node.link.restart_clock(now);
        promoted.is_unverified = false;
        promoted.is_found_upstream = false;
        let mut old = std::mem::replace(&mut self.server, promoted);
        old.was_primary = true;
        old.priority = old.following().map_or(DEFAULT_PRIORITY, |following| following.priority);
        old.replica_offset = CopyEnd::ZERO;
        for server in [&mut old, &mut self.server] {
            server.rebooted = None;
            server.emptied = None;
            server.leads_since = None;
            server.role_since = now;
            server.follows_since = now;
        }
        self.data_check = DataCheck::Done;
        self.former.retain(|addr| addr != to && *addr != old.node.addr);
        self.former.insert(0, old.node.addr.clone());
        self.former.truncate(FORMER_MAX);
        self.replicas.insert(old.node.addr.clone(), old);
        for server in self.replicas.values_mut() {
            server.reconfiguration = Reconfiguration::No;
            server.corrected = None;
            server.missed_switch = !server.node.is_reachable();
        }
        self.server.node.down = None;
        self.server.was_primary = false;
        self.server.node.link.refused = None;
        self.server.script_killed = false;
        for peer in self.peers.values_mut() {
            peer.says_down = None;
            peer.asked = None;
        }
        self.o_down = None;
        self.stands_at = None;
        self.failures = 0;
        // A leader that this Sentinel has elected in a later epoch may replace this primary, too.
        if self.last_vote_epoch <= self.config_epoch {
            self.hold_until = None;
        }
        self.failover = Failover::None;
        self.want_news();
        let replicas: Vec<Addr> = self.replicas.keys().cloned().collect();
        for addr in &replicas {
            self.announce_replica(core, Level::Notice, "+slave", addr);
        }
        core.save();
        self.config_saved = core.save_point();
        self.timeline.end(core.now);
    }

    /// Sends INFO and hellos at once, without waiting for their periods.
    pub(crate) fn want_news(&mut self) {
        for server in self.servers_mut() {
            server.node.link.want_info();
            server.node.link.want_hello();
        }
        for peer in self.peers.values_mut() {
            peer.node.link.want_hello();
        }
    }

    pub(crate) fn call_reconfig_script(&mut self, core: &mut Core, role: &str, state: &str, to: &Addr) {
        let Some(script) = self.watch.reconfig_script.clone() else { return };
        let mut argv = vec![script, self.name.clone(), role.to_owned(), state.to_owned()];
        for addr in [&self.server.node.addr, to] {
            argv.extend(self.shown(core, addr).split(' ').map(str::to_owned));
        }
        core.scripts.schedule(argv, core.mono());
        core.acted();
    }

    /// Removes everything that this Sentinel has learned about the primary (SENTINEL RESET).
    pub(crate) fn reset(&mut self, core: &mut Core) {
        self.close(core);
        let addr = self.server.node.addr.clone();
        self.server = Server::new(core, addr, true);
        self.replicas.clear();
        self.peers.clear();
        self.o_down = None;
        self.stands_at = None;
        self.hold_until = None;
        self.failures = 0;
        self.voted_for = None;
        self.is_unconfirmed = false;
        self.failover = Failover::None;
        self.lineage = None;
        core.save();
        self.announce_self(core, Level::Warning, "+reset-master");
    }

    /// Restarts the silence of all links, because this process itself stood still.
    pub(crate) fn restart_clocks(&mut self, now: Mono) {
        for server in self.servers_mut() {
            server.node.link.restart_clock(now);
        }
        for peer in self.peers.values_mut() {
            peer.node.link.restart_clock(now);
        }
    }
}

impl Peer {
    pub(crate) fn new(core: &mut Core, addr: Addr) -> Peer {
        Peer {
            node: Node::new(core, addr),
            heard: None,
            asked: None,
            asked_vote: 0,
            says_down: None,
            vote: None,
            was_asked_where: false,
            asked_outcome: None,
            report: Report::default(),
        }
    }

    /// Whether it has voted in this epoch or a later one. Then it casts no further vote in this one.
    pub(crate) fn has_voted_since(&self, epoch: u64) -> bool {
        self.vote.is_some_and(|vote| vote.epoch >= epoch)
    }

    /// Whether it has reported the primary down within the last five ask periods.
    pub(crate) fn finds_it_down(&self, now: Mono, periods: &Periods) -> bool {
        self.says_down.is_some_and(|at| now.since(at) <= periods.opinion_validity())
    }
}

fn credentials<'a>(user: &'a Option<Vec<u8>>, password: &'a Option<Secret>) -> Credentials<'a> {
    Credentials { user: user.as_deref(), password: password.as_ref().map(|secret| secret.0.as_slice()) }
}
