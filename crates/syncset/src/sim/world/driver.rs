//! The driver of a machine: it hands in the events, performs the outputs, and writes the saved state.
//!
//! All this happens on one thread, as in the real server. Events wait while this thread writes to a slow disk, and while
//! the scheduler delays it. Replication and the clients have other threads, which go on meanwhile.

use quorate_stdx::Machine;

use super::{Due, MS, World};
use crate::sim::host::{Process, Write};
use crate::trace;
use crate::{Addr, Input, Output, Reply, Report, Request, RequestId, Saved};

impl World {
    /// Hands in an input, or lets it wait until the thread is free.
    pub(super) fn handle(&mut self, host: usize, input: Input) {
        if self.hosts[host].server().is_plain {
            return;
        }
        if self.hosts[host].is_busy(self.now) {
            let boot = self.hosts[host].boot;
            return self.put(self.now, Due::Input { host, boot, input }, true);
        }
        self.tell(host, || trace::input_line(&input));
        let now = self.clock(host);
        let server = self.hosts[host].server_mut();
        if matches!(input, Input::Lead { .. } | Input::Follow) {
            server.orders -= 1;
        }
        server.machine.handle(now, input);
        self.drain(host);
    }

    /// Hands in a new role. Until the machine has got it, its rules and leases belong to an earlier one.
    pub(super) fn order(&mut self, host: usize, role: Input) {
        self.hosts[host].server_mut().orders += 1;
        self.handle(host, role);
    }

    /// Performs the outputs, up to the next one that waits for the disk.
    pub(super) fn drain(&mut self, index: usize) {
        let mut resumes = false;
        while let Some(output) = self.hosts[index].server_mut().machine.poll_output() {
            self.tell(index, || trace::output_line(&output));
            let server = self.hosts[index].server_mut();
            match output {
                Output::Store(saved) => {
                    if self.write(index, Write { saved, answer: None }) {
                        return;
                    }
                }
                Output::Save { number, saved } => self.save(index, number, saved),
                Output::Rule(_) | Output::Lease { .. } if server.orders > 0 => {}
                Output::Rule(rule) => (server.rule, server.owes_report) = (rule, true),
                Output::Lease { until } => server.lease = until,
                Output::Leader { at } => self.hosts[index].server_mut().named = self.find(&at),
                Output::Send { to, request } => self.ask(index, &to, request),
                Output::Answer { by, reply } => self.answer(index, by, reply),
                Output::Resume => resumes = true,
                Output::Announce(_) => {}
            }
        }
        self.reply_to_clients(index);
        if self.hosts[index].server().owes_report {
            self.ask_for_acks(index);
            self.report(index);
        }
        self.plan_wake(index);
        if let Some(leader) = self.hosts[index].server_mut().named.take()
            && !self.is_directed
        {
            self.follow(index, leader);
        }
        if resumes {
            self.promote(index);
        }
    }

    /// Writes the state while the machine goes on.
    fn save(&mut self, index: usize, number: u64, saved: Saved) {
        let host = &mut self.hosts[index];
        host.saving = Some((number, saved));
        let (time, boot) = (host.disk / 2 + self.dice.below(host.disk + 1), host.boot);
        self.put(self.now + time, Due::Saved { host: index, boot, number }, true);
    }

    pub(super) fn on_saved(&mut self, index: usize, number: u64) {
        if let Some((_, saved)) = self.hosts[index].saving.take_if(|(saving, _)| *saving == number) {
            self.hosts[index].saved = saved;
            self.handle(index, Input::Saved { number });
        }
    }

    /// Writes the state to the disk. Returns whether that takes time.
    fn write(&mut self, index: usize, write: Write) -> bool {
        let host = &mut self.hosts[index];
        host.saving = None;
        let time = host.disk / 2 + self.dice.below(host.disk + 1);
        host.writing = Some(write);
        if time == 0 {
            self.on_written(index);
            return false;
        }
        host.busy_until = host.busy_until.max(self.now + time);
        let boot = host.boot;
        self.put(self.now + time, Due::Written { host: index, boot }, true);
        true
    }

    pub(super) fn on_written(&mut self, index: usize) {
        let Some(Write { saved, answer }) = self.hosts[index].writing.take() else { return };
        self.hosts[index].saved = saved;
        if let Some((by, reply)) = answer {
            self.answer(index, by, reply);
        }
    }

    fn plan_wake(&mut self, host: usize) {
        let Some((at, _)) = self.hosts[host].server().machine.poll_timeout() else { return };
        let planned = self.time_of(host, at).max(self.now);
        if self.hosts[host].server().wakes_at.is_none_or(|earlier| planned < earlier) {
            self.hosts[host].server_mut().wakes_at = Some(planned);
            let boot = self.hosts[host].boot;
            self.put(planned, Due::Wake { host, boot, planned }, false);
        }
    }

    pub(super) fn report(&mut self, host: usize) {
        let witnesses = self.hosts.iter().filter(|host| !host.has_data()).map(|host| host.addr.clone()).collect();
        let server = self.hosts[host].server();
        let recent = server.applicants.iter().filter(|(_, asked)| self.now - **asked < 1500 * MS);
        let applicants = recent.map(|(other, _)| (self.hosts[*other].id, self.hosts[*other].addr.clone())).collect();
        let primary = server.follows.map(|source| self.hosts[source].addr.clone());
        let is_linked = server.acked_at.is_some() && server.upstream.is_some_and(|link| !self.net.is_broken(link));
        let report = Report { witnesses, applicants, primary, is_linked, ..self.hosts[host].server_mut().report() };
        self.handle(host, Input::Report(report));
    }

    // ---- messages ---------------------------------------------------------------------------------------

    fn ask(&mut self, from: usize, to: &Addr, request: Request) {
        let Some(to) = self.find(to).filter(|_| !self.net.loses(&mut self.dice)) else { return };
        let at = self.now + self.net.delay(from, to, &mut self.dice);
        // Some messages cross the network as text.
        let request = match self.dice.below(32) {
            0 => Request::parse(&request.to_text()).expect("a request can be read"),
            _ => request,
        };
        let boot = self.hosts[from].boot;
        self.put(at, Due::Request { from, boot, to, request }, false);
    }

    pub(super) fn on_request(&mut self, from: usize, boot: u64, to: usize, request: Request) {
        let (now, by) = (self.clock(to).mono, RequestId(boot << 8 | from as u64));
        let Process::Witness(voter) = &mut self.hosts[to].process else {
            return self.handle(to, Input::Asked { by, request });
        };
        let (reply, must_store) = voter.handle(now, &request, None);
        let saved: Option<Saved> = must_store.then(|| voter.saved().clone());
        self.tell(to, || trace::input_line(&Input::Asked { by, request }));
        self.tell(to, || trace::output_line(&Output::Answer { by, reply: reply.clone() }));
        match saved {
            Some(saved) => {
                self.write(to, Write { saved, answer: Some((by, reply)) });
            }
            None => self.answer(to, by, reply),
        }
    }

    fn answer(&mut self, from: usize, by: RequestId, reply: Reply) {
        if self.net.loses(&mut self.dice) {
            return;
        }
        let (to, boot) = ((by.0 & 255) as usize, by.0 >> 8);
        let at = self.now + self.net.delay(from, to, &mut self.dice);
        let reply = match self.dice.below(32) {
            0 => Reply::parse(&reply.to_text()).expect("a reply can be read"),
            _ => reply,
        };
        self.put(at, Due::Reply { from, to, boot, reply }, false);
    }
}
