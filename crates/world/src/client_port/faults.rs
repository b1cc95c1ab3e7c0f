//! The faults of a store. Each strikes while many requests are on their way.

use quorate_cluster::Order;
use quorate_gateway::DRAIN_LIMIT;
use quorate_sim::{MS, SECOND};

use super::clients::{Fate, TOPICS, slots_of};
use super::{CLIENTS, COPIES, LULL, RUSH, Store, WATCHERS, Way};
use crate::env::Purpose;
use crate::server::Server;
use crate::world::{PROXY_HOST, Stop};

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    /// SIGTERM: the host hands over, drains its clients, and stops.
    Terminate,
    LosePower,
    Freeze,
    /// A freeze in which the host's clients give their requests up.
    LongPause,
    Isolate,
    HandOver,
    /// Both ends lose the links to a host, with their messages.
    ResetLinks,
    /// Gateways give their links to a host up, and their last messages arrive later.
    BreakLinks,
    /// The same, while a topic moves to another shard.
    MoveTopic,
    /// The messages between a gateway and one primary are late, so its pipelines stop halfway.
    StallHalfway,
    /// The same, and that gateway loses power.
    DieHalfway,
    /// One host doesn't reach another.
    Cut,
    /// A primary's replicas hear nothing of its last writes and status queries, and then it loses power.
    DieAhead,
    /// A host loses power, and so does its successor right after the promotion.
    FailTwice,
    /// Only the proxy loses a host.
    CutFromProxy,
    /// Only the proxy still reaches a host.
    CutFromPeers,
}

use Fault::*;

const SINGLE: [Fault; 10] =
    [Kill, Terminate, LosePower, LosePower, Freeze, LongPause, Isolate, HandOver, ResetLinks, BreakLinks];
/// Clients of other hosts may notice these.
const SEVERE: [Fault; 3] = [Cut, DieAhead, FailTwice];

fn is_link(purpose: Purpose) -> bool {
    matches!(purpose, Purpose::Gateway | Purpose::Proxy { .. })
}

impl Store {
    /// Plays a fault and the time after it. Returns the host that has failed, if any.
    pub(super) fn suffer(&mut self) -> Result<Option<usize>, String> {
        let mut faults = SINGLE.to_vec();
        if self.hosts > COPIES {
            faults.extend([MoveTopic, MoveTopic, MoveTopic, StallHalfway, StallHalfway, StallHalfway]);
        }
        if self.hosts > COPIES && self.is_storm && self.way == Way::Hosts {
            faults.extend([DieHalfway; 3]);
        }
        if self.is_storm {
            faults.extend(SEVERE);
        }
        if self.way != Way::Hosts {
            faults.extend([CutFromProxy, CutFromProxy, CutFromPeers]);
        }
        let fault = self.world.pick(&faults);
        let any = self.world.draw(self.hosts);
        let host = if self.world.one_in(4) { any } else { self.owner(self.topics[0]).unwrap_or(any) };
        if self.way != Way::IdleProxy || self.world.one_in(2) {
            self.work_some(20 * MS, RUSH)?;
        }
        if self.world.one_in(2) {
            self.await_stream(host)?;
        }
        self.world.narrate(|| format!("{fault:?} at host {host}"));
        self.strike(fault, host)?;
        self.work_some(20 * MS, RUSH)?;
        if self.is_storm {
            let longest = self.world.pick(&[10 * MS, 500 * MS, SECOND, 2 * SECOND]);
            self.work_some(longest, LULL)?;
            if !self.world.one_in(3) {
                self.repair();
                self.work_some(500 * MS, LULL)?;
            }
        } else if self.world.is_up(host) && !matches!(fault, Isolate | CutFromProxy | CutFromPeers) {
            self.work_some(1500 * MS, LULL)?;
        } else {
            // In this world, a primary that restarts before its failover has no backlog. Only storms have that.
            let absence = self.world.pick(&[1, 1, 1, 5]) * SECOND;
            self.work(absence, LULL)?;
        }
        Ok(matches!(fault, Kill | LosePower | Freeze | LongPause | Isolate).then_some(host))
    }

    fn strike(&mut self, fault: Fault, host: usize) -> Result<(), String> {
        match fault {
            Kill => self.stop(host, Stop::Kill),
            LosePower => self.stop(host, Stop::Power),
            Freeze | LongPause | Terminate if self.world.is_frozen(host) => {}
            Terminate => return self.terminate(host),
            Freeze => {
                let time = self.world.draw_time(1500 * MS);
                self.world.freeze(host, time);
            }
            LongPause => return self.pause_for_long(host),
            Isolate => self.world.isolate(&[host]),
            CutFromProxy => self.world.cut(host, PROXY_HOST),
            CutFromPeers => {
                for other in (0..self.hosts).filter(|other| *other != host) {
                    self.world.cut(host, other);
                }
            }
            HandOver => self.hand_over(host),
            ResetLinks => {
                for other in (0..self.hosts).filter(|other| *other != host) {
                    self.world.reset_links(host, other);
                }
                if self.way != Way::Hosts {
                    self.world.reset_links(host, PROXY_HOST);
                }
            }
            BreakLinks => return self.break_links(host),
            MoveTopic => return self.move_topic(),
            StallHalfway => _ = self.stall_gateway(host)?,
            DieHalfway => {
                let gateway = self.stall_gateway(host)?;
                self.stop(gateway, Stop::Power);
            }
            Cut => {
                let other = self.world.draw(self.hosts);
                let (from, to) = self.world.pick(&[(host, other), (other, host)]);
                self.world.block(from, to);
            }
            DieAhead => {
                self.world.stall(host, SECOND, |purpose| matches!(purpose, Purpose::Replication(_)));
                self.work_some(10 * MS, RUSH)?;
                self.break_links(host)?;
                self.work_some(40 * MS, RUSH)?;
                self.stop(host, Stop::Power);
            }
            FailTwice => return self.fail_twice(host),
        }
        Ok(())
    }

    pub(super) fn repair(&mut self) {
        self.world.heal();
        for host in 0..self.hosts {
            self.world.start(host);
        }
    }

    pub(super) fn replicas_of(&self, primary: usize) -> Vec<usize> {
        (0..self.hosts).filter(|host| self.world.server(*host).and_then(Server::primary) == Some(primary)).collect()
    }

    fn order(&mut self, host: usize, order: Order) {
        if !self.world.is_frozen(host) {
            self.world.at_server(host, |server, env| server.order_cluster(env, order));
        }
    }

    /// Runs until the first replica gets a further piece of its stream, which may end between a receipt and its effects.
    fn await_stream(&mut self, primary: usize) -> Result<(), String> {
        let replicas = self.replicas_of(primary);
        let reach =
            |store: &Store| replicas.iter().filter_map(|host| store.world.server(*host)).map(Server::offset).max();
        let before = reach(self);
        let until = self.world.env.now + 5 * MS;
        while reach(self) == before && self.world.step(until)? {}
        Ok(())
    }

    fn stop(&mut self, host: usize, how: Stop) {
        self.world.stop(host, how);
        self.world.env.clients.unread.remove(&host);
        for client in self.clients_at(host) {
            self.world.env.clients.close(self.connections[client], Fate::Unknown);
        }
    }

    fn hand_over(&mut self, host: usize) {
        if let Some(replica) = self.replicas_of(host).pop() {
            self.order(replica, Order::Failover);
        }
    }

    fn terminate(&mut self, host: usize) -> Result<(), String> {
        self.hand_over(host);
        self.work_while(host, 5 * SECOND, |server| server.state().leads())?;
        self.work_some(10 * MS, RUSH)?;
        self.world.at_server(host, |server, env| server.begin_drain(env));
        self.work_some(10 * MS, RUSH)?;
        self.work_while(host, DRAIN_LIMIT.as_micros() as u64, Server::has_port_clients)?;
        self.stop(host, Stop::Clean);
        Ok(())
    }

    fn work_while(&mut self, host: usize, longest: u64, holds: fn(&Server) -> bool) -> Result<(), String> {
        let deadline = self.world.env.now + longest;
        while self.world.env.now < deadline && self.world.server(host).is_some_and(holds) {
            self.work(20 * MS, LULL)?;
        }
        Ok(())
    }

    fn pause_for_long(&mut self, host: usize) -> Result<(), String> {
        let time = 1500 * MS + self.world.draw_time(3 * SECOND);
        let wakes_at = self.world.env.now + time;
        self.world.freeze(host, time);
        let mut impatient = self.clients_at(host);
        // A second fault can delay a write that has left the gateway before the pause. Nobody can call that back.
        impatient.retain(|client| !self.is_storm || self.is_idle(*client));
        for client in &impatient {
            self.send(*client);
        }
        self.work_some(time, LULL)?;
        for client in impatient {
            if !self.world.one_in(4) {
                self.world.env.clients.close(self.connections[client], Fate::GivenUp { wakes_at });
            }
        }
        self.work(wakes_at - self.world.env.now, LULL)
    }

    fn break_links(&mut self, owner: usize) -> Result<(), String> {
        let longest = self.world.pick(&[20 * MS, 500 * MS]);
        let time = self.world.draw_time(longest);
        self.world.stall(owner, time, is_link);
        self.work_some(5 * MS, RUSH)?;
        self.give_links_up(owner);
        Ok(())
    }

    /// Delays the link of a busy gateway to `owner` while the others go on. Returns that gateway's host.
    fn stall_gateway(&mut self, owner: usize) -> Result<usize, String> {
        self.work(3 * MS, RUSH / 4)?;
        let busy = Vec::from_iter((WATCHERS.end..CLIENTS).filter(|client| self.awaited_count(*client) > 2));
        let client = if busy.is_empty() { WATCHERS.end } else { self.world.pick(&busy) };
        let gateway = self.host_of(client);
        let time = self.world.pick(&[50 * MS, 450 * MS]);
        self.world.stall_from(gateway, owner, time, is_link);
        self.work(15 * MS, RUSH / 2)?;
        Ok(gateway)
    }

    fn give_links_up(&mut self, owner: usize) {
        self.world.at_proxy(|proxy, env| proxy.break_link(env, owner));
        for host in 0..self.hosts {
            if host != owner && !self.world.is_frozen(host) {
                self.world.at_server(host, |server, env| server.break_link(env, owner));
            }
        }
    }

    /// The gateways ask when the slots have left the shard with the receipts, or while they leave.
    fn move_topic(&mut self) -> Result<(), String> {
        let topic = self.topics[0];
        let Some(source) = self.owner(topic) else { return Ok(()) };
        let others = (0..TOPICS).filter_map(|other| self.owner(other)).filter(|host| *host != source);
        let others = self.world.shuffled(others.collect());
        let Some(target) = others.first().and_then(|host| self.world.server(*host)?.cluster()) else { return Ok(()) };
        let order = Order::ExportSlots(vec![(slots_of(topic).collect(), target.id())]);
        self.order(source, order);
        self.has_moved = true;
        if self.world.one_in(2) {
            self.world.stall(source, 500 * MS, is_link);
        }
        self.work_some(450 * MS, 20 * MS)?;
        if self.owner(topic).is_some_and(|owner| others.contains(&owner)) {
            self.world.narrate(|| "the topic has moved".to_owned());
        }
        self.give_links_up(source);
        Ok(())
    }

    fn fail_twice(&mut self, host: usize) -> Result<(), String> {
        let replicas = self.replicas_of(host);
        self.stop(host, Stop::Power);
        for _ in 0..200 {
            self.world.pass(5 * MS)?;
            let leads = |replica: &&usize| self.world.server(**replica).is_some_and(|server| server.state().leads());
            if let Some(&successor) = replicas.iter().find(leads) {
                self.world.start(host);
                self.work_some(100 * MS, 5 * MS)?;
                self.world.narrate(|| "the successor fails too".to_owned());
                self.stop(successor, Stop::Power);
                break;
            }
        }
        Ok(())
    }
}
