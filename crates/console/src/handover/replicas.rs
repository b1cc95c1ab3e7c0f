//! A handover without Sentinels: chooses the replica, and promotes it by FAILOVER or CLUSTER FAILOVER.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::future::join_all;
use quorate_topology::handover::{self, Fitness, ServerState};
use quorate_topology::{Address, Attached, Fault, Member};
use tokio::time::Instant;

use super::hold::Hold;
use super::peer::{Cause, Peer};
use super::{Handover, LOOK_PAUSE, RETRY_PAUSE};

/// A replica of a cluster gives up its attempt after 5 s.
const ELECTION_ATTEMPT: Duration = Duration::from_millis(5500);
/// The primary of a cluster holds writes for at most this time after a replica has asked for that.
const CLUSTER_HOLD: Duration = Duration::from_secs(10);
/// A promoted replica closes its link before the primary learns of the promotion, but not this much earlier.
const PROMOTION_NEWS_WAIT: Duration = Duration::from_secs(1);

impl Handover<'_> {
    pub(super) async fn hand_over_directly(&mut self) -> Result<()> {
        let others = loop {
            let state = self.look_for_replicas().await?;
            if state.is_replaced() {
                break state.replicas;
            }
            let judged = join_all(state.replicas.iter().map(|replica| self.judge_attached(replica, &state))).await;
            if let Some(target) = self.choose(judged)?
                && self.fail_over_to(&target).await?
            {
                break state.replicas;
            }
            self.wait_for("a replica that is up and linked", RETRY_PAUSE).await;
        };
        let new = self.look().await?.follows.context("the primary has taken its role back")?;
        let others: Vec<Address> =
            others.into_iter().map(|other| other.address).filter(|other| *other != new).collect();
        self.redirect(&others, &new)
            .await
            .with_context(|| format!("{new} has taken over, but not all replicas follow it"))
    }

    /// Returns whether the target has taken over. If not, another attempt may succeed.
    async fn fail_over_to(&mut self, target: &Address) -> Result<bool> {
        let port = target.port.to_string();
        let millis = self.time_left().as_millis().to_string();
        let words = ["FAILOVER", "TO", &target.host, &port, "TIMEOUT", &millis];
        self.announce(&self.old, &words);
        self.hold = Hold::Failover;
        if let Err(failure) = self.old.ask(&words).await {
            if !failure.is_ambiguous() {
                self.hold = Hold::None;
            }
            return if failure.will_pass() { Ok(false) } else { Err(failure.into()) };
        }
        self.await_failover(|state| state.replicas.iter().all(|replica| replica.address != *target)).await
    }

    /// Lets replicas follow the new primary, and waits until they are linked to it. One that fails does not keep the others
    /// from following.
    async fn redirect(&mut self, replicas: &[Address], new: &Address) -> Result<()> {
        self.awaited = format!("the other replicas to follow {new}, which has taken over");
        let port = new.port.to_string();
        let words = ["REPLICAOF", &new.host, &port];
        let redirect = async |replica: &Address| -> Result<()> {
            let mut peer = Peer::at(replica.clone(), self.routes.servers);
            self.announce(replica, &words);
            peer.ask(&words).await?;
            while !ServerState::read(&peer.ask(&["INFO"]).await?).is_some_and(|state| state.is_linked) {
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            Ok(())
        };
        join_all(replicas.iter().map(redirect)).await.into_iter().collect()
    }

    pub(super) async fn hand_over_in_cluster(&mut self) -> Result<()> {
        loop {
            let state = self.look_for_replicas().await?;
            let (members, slots) = self.shard().await?;
            if state.is_replaced() || slots == 0 {
                self.hold = Hold::Over;
                return Ok(());
            }
            if members.iter().all(|member| member.has("fail")) && self.does_any_answer(&members, &state).await {
                self.wait_for("the cluster to notice that a replica is back", RETRY_PAUSE).await;
                continue;
            }
            let judged = join_all(members.iter().map(|member| self.judge_member(member, &state))).await;
            if let Some(target) = self.choose(judged)? {
                let words = ["CLUSTER", "FAILOVER"];
                self.announce(&target, &words);
                match Peer::at(target.clone(), self.routes.servers).ask(&words).await {
                    Ok(_) => {
                        self.await_election(&target, state.replicas.len()).await?;
                        continue;
                    }
                    Err(failure) if failure.will_pass() => (self.tell)(&format!("{failure}; trying again")),
                    Err(failure) => match self.judge(&target, &state).await {
                        // It has ended since the choice, or has taken over for another operator.
                        Fitness::Syncing | Fitness::Unreachable => (self.tell)(&format!("{failure}; trying again")),
                        _ => return Err(failure.into()),
                    },
                }
            }
            self.wait_for("a replica that is up and linked", RETRY_PAUSE).await;
        }
    }

    /// Waits until the primary is replaced, or the replica's attempt has ended. The primary had `replica_count` replicas before.
    async fn await_election(&mut self, target: &Address, replica_count: usize) -> Result<()> {
        self.hold = Hold::Committed(CLUSTER_HOLD);
        let mut until = Instant::now() + ELECTION_ATTEMPT;
        while Instant::now() < until {
            let state = self.look().await?;
            if state.is_replaced() {
                break;
            }
            if state.replicas.len() < replica_count {
                until = until.min(Instant::now() + PROMOTION_NEWS_WAIT);
            }
            self.wait_for(format!("{target} to receive all writes and to win its election"), LOOK_PAUSE).await;
        }
        Ok(())
    }

    /// The replicas of the primary in a cluster, and the number of its slots.
    pub(super) async fn shard(&mut self) -> Result<(Vec<Member>, u32)> {
        let (mut members, slots) = handover::shard_of(&self.old.ask(&["CLUSTER", "NODES"]).await?);
        // CLUSTER NODES has the ports for the kind of connection over which it was asked.
        if self.routes.servers.iter().any(|login| login.tls.is_some())
            && let Ok(shards) = self.old.ask(&["CLUSTER", "SHARDS"]).await
        {
            for member in &mut members {
                member.address = handover::tls_address(&shards, &member.id).or(member.address.take());
            }
        }
        Ok((members, slots))
    }

    async fn does_any_answer(&self, members: &[Member], primary: &ServerState) -> bool {
        let addresses = members.iter().filter_map(|member| member.address.as_ref());
        let judged = join_all(addresses.map(|address| self.judge(address, primary))).await;
        judged.iter().any(|fitness| *fitness != Fitness::Unreachable)
    }

    async fn judge_member(&self, member: &Member, primary: &ServerState) -> (Fitness, Option<Address>) {
        let fitness = match &member.address {
            _ if member.has("nofailover") => Fitness::Excluded,
            Some(address) if !member.has("fail") => self.judge(address, primary).await,
            _ => Fitness::Unreachable,
        };
        (fitness, member.address.clone())
    }

    async fn judge_attached(&self, replica: &Attached, primary: &ServerState) -> (Fitness, Option<Address>) {
        (self.judge(&replica.address, primary).await, Some(replica.address.clone()))
    }

    async fn judge(&self, replica: &Address, primary: &ServerState) -> Fitness {
        match Peer::at(replica.clone(), self.routes.servers).ask(&["INFO"]).await {
            Ok(reply) => {
                ServerState::read(&reply).map_or(Fitness::Unreachable, |state| Fitness::of(replica, &state, primary))
            }
            // The replica may announce its port for TLS, while this handover uses none.
            Err(failure) => match failure.cause {
                Cause::Said(_) | Cause::Fault(Fault::Denied(_) | Fault::Foreign(_) | Fault::Closed) => Fitness::Unknown,
                Cause::Fault(_) => Fitness::Unreachable,
            },
        }
    }

    /// The best replica; `None` if one will be ready later.
    fn choose(&self, judged: Vec<(Fitness, Option<Address>)>) -> Result<Option<Address>> {
        match judged.into_iter().min() {
            Some((Fitness::Ready { .. } | Fitness::Unknown, address)) => Ok(address),
            Some((Fitness::Syncing, _)) | None => Ok(None),
            Some((Fitness::Unreachable, _)) => {
                bail!("no replica of {} is up and linked; check them with quorate status", self.old)
            }
            Some((Fitness::Excluded, _)) => bail!("{}", self.all_excluded()),
        }
    }

    pub(super) fn all_excluded(&self) -> String {
        format!("each replica of {} has replica-priority 0 or cluster-replica-no-failover yes", self.old)
    }
}
