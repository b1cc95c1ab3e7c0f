//! Observes a deployment between the steps of a day, and passes the observations to the oracles.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::Reply;

use super::clients::{LIMITS, transaction};
use super::dataset::{self, CACHE_TAGS, FIRST_VALUE_LEN, FIRST_VALUES, LIBRARY, TAGS, cached, key};
use super::day::Setting;
use super::model::{Loss, Promise};
use super::oracles::{self, Copy, Oracle, Truth, Usage, Violation};
use super::site::{Done, NODE_TIMEOUT, Site};
use crate::field;
use crate::harness::deployment::{Role, Topology};
use crate::harness::journal::quoted;
use crate::hosts::Shards;
use crate::router::{Router, words};
use crate::sentinels::NAME;
use crate::writers::ledger::{Notice, Write, first_error, numbers};

/// The time that `quorate status` gets to agree, and the copies to become equal. Sentinels ask for roles every 10 s.
const CATCH_UP_MAX: Duration = Duration::from_secs(20);

/// How often the operator asks `quorate status` for commands.
const OPERATOR_ROUNDS: usize = 4;

impl Site {
    fn check_loaded(&self) -> Result<(), String> {
        let loads = |host: &usize| self.deployment.info(*host, "INFO persistence").number("loading") != Some(0);
        let late = self.deployment.servers().into_iter().find(loads);
        late.map_or(Ok(()), |host| Err(format!("host {host} does not answer, or loads its data")))
    }

    /// Checks that all servers have loaded their data, and that none of a cluster counts as failed.
    pub(super) fn check_reachable(&self) -> Result<(), String> {
        self.check_loaded()?;
        for host in self.deployment.servers() {
            let nodes = self.deployment.say(host, "CLUSTER NODES").unwrap_or_default();
            if nodes.contains("fail") || nodes.contains("disconnected") {
                return Err(format!("host {host} misses a node"));
            }
        }
        Ok(())
    }

    /// Checks all that a deployment needs to survive the next step.
    fn check_whole(&self) -> Result<Shards, String> {
        let deployment = &self.deployment;
        let shards = deployment.check_agreement()?;
        deployment.check_sync_sets()?;
        // A closed primary still lists the members that it had.
        let is_closed = |host: &usize| {
            deployment.info(*host, "INFO replication").get("sync_repl_wait_reason").is_some_and(|it| it != "none")
        };
        if let Some(host) = deployment.primaries().into_iter().filter(|_| deployment.layout.is_durable).find(is_closed)
        {
            return Err(format!("host {host} does not lead its sync set"));
        }
        if self.model.topology.is_cluster() {
            let members: Vec<usize> =
                deployment.nodes.keys().copied().filter(|host| deployment.role(*host) != Role::Separate).collect();
            let mut is_balanced = !self.model.topology.forms_itself();
            for host in &members {
                let info = deployment.info(*host, "CLUSTER INFO");
                let known = info.number("cluster_known_nodes").unwrap_or(0);
                if known != members.len() as i64 {
                    return Err(format!("host {host} knows {known} nodes instead of {}", members.len()));
                }
                is_balanced |= info.get("cluster_balance_state") == Some("balanced");
            }
            if !is_balanced {
                return Err("the balancer does not come to rest".to_owned());
            }
        }
        Ok(shards)
    }

    /// Waits until the deployment is whole. After an accident, the operator may have to replace a primary for that.
    pub(super) fn heal(&mut self) -> Done<Shards> {
        self.outlast_interruption()?;
        let may_need_operator = self.has_accident && (!self.model.has_our_failover() || self.is_outage);
        for _ in (0..OPERATOR_ROUNDS).filter(|_| may_need_operator) {
            self.wait("the servers have loaded their data", Site::check_loaded)?;
            match self.wait_for(4 * NODE_TIMEOUT, "the deployment is whole", Site::check_whole) {
                Err(violation) if violation.oracle == Oracle::Healing => self.obey_status()?,
                done => return done,
            }
        }
        if self.model.topology == Topology::RedisSentinel {
            let whole_or_stuck = |site: &Site| match site.deployment.stuck_sentinel() {
                None => site.check_whole().map(|_| None),
                stuck => Ok(stuck),
            };
            if let Some(sentinel) = self.wait("the deployment is whole", whole_or_stuck)? {
                self.reset_epoch(sentinel)?;
            }
        }
        self.wait("the deployment is whole", Site::check_whole)
    }

    /// alerts.md: a Sentinel of Redis that names another primary with the same epoch never changes its mind.
    fn reset_epoch(&mut self, sentinel: usize) -> Done {
        self.stop(&[sentinel])?;
        self.edit(sentinel, "sentinel config-epoch", &format!("{NAME} 0"))?;
        self.start(&[sentinel])?;
        self.wait("the Sentinels agree", |site| {
            let named = |host| site.deployment.named_by(host);
            let agree = site.deployment.sentinels().into_iter().all(|other| named(other) == named(sentinel));
            agree.then_some(()).ok_or_else(|| format!("the one on host {sentinel} names another primary"))
        })
    }

    /// Waits until the deployment is whole, and `quorate status` says so.
    pub(super) fn settle(&mut self) -> Done<Shards> {
        let entry = self.entry(usize::MAX);
        let healed = self.heal();
        self.note(format!("retry {}", self.tool_line(&format!("status {entry}"))));
        healed?;
        if self.await_status(Truth::Healthy, &entry)?.is_some() {
            // The report is wrong only if the deployment really works.
            self.heal()?;
            self.wait("the deployment takes writes", Site::probe)?;
            self.demand_status(Truth::Healthy, &entry)?;
        }
        self.heal()
    }

    /// Writes to each shard.
    pub(super) fn probe(&self) -> Result<(), String> {
        let write = |tag: &String| (tag.clone(), vec![words(format!("SET {tag}probe 1"))]);
        self.query(&TAGS.iter().map(write).collect::<Vec<_>>()).map(drop)
    }

    /// Notes a violation unless `quorate status` tells the truth soon.
    pub(super) fn demand_status(&mut self, truth: Truth<'_>, entry: &str) -> Done {
        let violation = self.await_status(truth, entry)?;
        self.violations.extend(violation);
        Ok(())
    }

    fn await_status(&mut self, truth: Truth<'_>, entry: &str) -> Done<Option<Violation>> {
        // One wrong report is enough, and each further one would cost the whole time limit.
        let is_known = self.violations.iter().any(|it| it.oracle == Oracle::Status);
        let deadline = Instant::now() + CATCH_UP_MAX;
        while !is_known && let Some(violation) = self.judge_status(truth, entry)? {
            if Instant::now() > deadline {
                return Ok(Some(violation));
            }
            if matches!(truth, Truth::Healthy) {
                self.obey_link()?;
            }
            self.sleep(Duration::from_secs(1))?;
        }
        match truth {
            Truth::Healthy if !is_known => self.judge_silence()?,
            _ => self.judge_page(Instant::now())?,
        }
        Ok(None)
    }

    fn judge_status(&mut self, truth: Truth<'_>, entry: &str) -> Done<Option<Violation>> {
        let (code, output) = self.run_tool(&format!("status --json {entry}"))?;
        let report: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
        let problems = report["problems"].as_array().into_iter().flatten();
        let line = |problem: &serde_json::Value| {
            Some(format!("{} {}", problem["node"].as_str().unwrap_or_default(), problem["text"].as_str()?))
        };
        Ok(oracles::status(truth, code, &problems.filter_map(line).collect::<Vec<_>>()))
    }

    /// Judges the report on a deployment that has not healed, unless it has meanwhile.
    pub(super) fn judge_status_of_failure(&mut self) -> Done {
        let Err(flaw) = self.check_whole() else { return Ok(()) };
        let entries = self.deployment.endpoints(&self.deployment.servers());
        let violation = self.judge_status(Truth::Broken(&flaw), &entries)?;
        self.violations.extend(violation.filter(|_| self.check_whole().is_err()));
        Ok(())
    }

    /// Waits until all clients succeed again.
    pub(super) fn await_clients(&mut self) -> Done {
        self.clients.crew.begin_round();
        self.wait("the deployment serves its clients", |site| site.clients.check_round())
    }

    /// Waits until the replicas have all writes so far.
    pub(super) fn await_replicas(&mut self) -> Done {
        for (primary, replicas) in self.heal()? {
            let goal = self.deployment.offset(primary);
            self.wait("the replicas have all writes", |site| {
                let late = replicas.iter().find(|host| site.deployment.offset(**host) < goal);
                late.map_or(Ok(()), |host| Err(format!("host {host} stays behind")))
            })?;
        }
        Ok(())
    }

    /// Sends groups of requests, each about one key, from the clients' host. Returns the last reply of each group.
    fn query(&self, groups: &[(String, Vec<Vec<String>>)]) -> Result<Vec<Reply>, String> {
        let mut router = Router::with(self.deployment.directory.clone(), LIMITS);
        let last = |(key, requests): &(String, Vec<Vec<String>>)| {
            let replies = router.follow(key.as_bytes(), requests);
            let mut replies = replies.map_err(|why| format!("no server answers for {key}: {why:?}"))?;
            // A missing function is a loss, not an outage.
            match first_error(&replies).filter(|error| !error.contains("Function not found")) {
                Some(error) => Err(format!("a request for {key} gets {error}")),
                None => Ok(replies.pop().unwrap_or(Reply::Null)),
            }
        };
        self.deployment.as_client(|| groups.iter().map(last).collect())
    }

    /// Loads the functions into each primary, if the day has any.
    pub(super) fn load_functions(&mut self) -> Done {
        let request = ["FUNCTION", "LOAD", "REPLACE", LIBRARY];
        for host in if self.model.has(Setting::Functions) { self.deployment.primaries() } else { Vec::new() } {
            self.wait("a primary loads functions", |site| site.deployment.order_words(host, &request))?;
        }
        Ok(())
    }

    /// Writes the dataset, and remembers what its reads return.
    pub(super) fn fill(&mut self) -> Done {
        self.load_functions()?;
        let items = dataset::items(&self.model);
        let primary = self.deployment.primaries().first().copied().unwrap_or(0);
        for item in &items {
            self.note(format!("cli {primary} {}", quoted(&item.write)));
        }
        let groups: Vec<_> = items.into_iter().map(|item| (item.key, vec![item.write, item.read])).collect();
        self.expected = self.wait("the deployment takes the dataset", |site| site.query(&groups))?;
        if self.model.has(Setting::Cache) { self.fill_cache() } else { Ok(()) }
    }

    /// Writes in portions that fit into the backlog. memory.md: the log for replicas that lag further needs room of its own.
    fn fill_cache(&mut self) -> Done {
        const PORTION: u64 = 100;
        self.note("# Left out: the values that fill the cache.");
        for first in (0..FIRST_VALUES).step_by(PORTION as usize) {
            let set = |tag, n| (key(tag, ""), vec![words(cached(tag, &format!("first{n}"), FIRST_VALUE_LEN))]);
            let groups: Vec<_> =
                (first..first + PORTION).flat_map(|n| (0..CACHE_TAGS).map(move |tag| set(tag, n))).collect();
            self.wait("the cache takes its values", |site| site.query(&groups))?;
            self.await_replicas()?;
        }
        Ok(())
    }

    /// Judges how much the primaries have kept of a cache.
    fn judge_evictions(&mut self) -> Done {
        let primaries = self.heal()?.into_keys();
        let infos: Vec<_> = primaries.map(|host| self.deployment.info(host, "INFO memory stats")).collect();
        let sum = |field| infos.iter().filter_map(|info| info.number(field)).sum::<i64>() as u64;
        oracles::evictions(sum("used_memory_dataset"), sum("evicted_keys")).map_or(Ok(()), Err)
    }

    /// Waits until all works again after a step. Then judges the data, and what clients have noticed.
    pub(super) fn judge_step(&mut self, promise: Promise, begun: Instant) -> Done {
        self.settle()?;
        self.await_clients()?;
        let writes = std::mem::take(&mut self.clients.ledger.lock().writes);
        let mut notices = std::mem::take(&mut self.clients.ledger.lock().notices);
        // This comes later, so that it has the key of each of these writes.
        let permanent = self.clients.board.lock().permanent.clone();
        let items = dataset::items(&self.model);
        let of_tag = |tag: usize| {
            let sets = ["left", "right", "written", "session"].map(|name| format!("SMEMBERS {}", key(tag, name)));
            let lists = ["queue", "done"].map(|name| format!("LRANGE {} 0 -1", key(tag, name)));
            let keys: String =
                permanent.iter().filter(|key| key.starts_with(&TAGS[tag])).flat_map(|key| [" ", key]).collect();
            let others = [format!("HVALS {}", key(tag, "fields")), format!("MGET {}{keys}", TAGS[tag])];
            (key(tag, ""), transaction(sets.into_iter().chain(lists).chain(others)).iter().map(words).collect())
        };
        let of_items = items.iter().map(|item| (item.key.clone(), vec![item.read.clone()]));
        let groups: Vec<_> = (0..TAGS.len()).map(of_tag).chain(of_items).collect();
        let mut replies = self.wait("the deployment returns its data", |site| site.query(&groups))?;
        let read = replies.split_off(TAGS.len());
        let mut held = BTreeSet::new();
        let mut halves = BTreeSet::new();
        for reply in replies {
            let Reply::Array(parts) = reply else { return Err(format!("EXEC answers {reply:?}").into()) };
            let parts: Vec<BTreeSet<u64>> = parts.into_iter().map(numbers).collect();
            // Transactions change the first two sets together.
            halves.extend(parts[0].symmetric_difference(&parts[1]).copied());
            held.extend(parts.into_iter().flatten());
        }
        if !halves.is_subset(&self.known_halves) {
            notices.insert(Notice::HalfTransaction, halves.difference(&self.known_halves).count());
        }
        self.known_halves = halves;
        let set_aside = std::mem::take(&mut self.set_aside);
        let (kept, mut missing): (Vec<Write>, Vec<Write>) =
            writes.into_iter().partition(|write| held.contains(&write.number));
        missing.retain(|write| !set_aside.contains(&write.number));
        self.clients.ledger.lock().writes.extend(kept);
        let compared = items.iter().zip(read.iter().zip(&self.expected));
        let differing = compared.filter(|(_, (read, expected))| !oracles::is_same(read, expected));
        let changed: Vec<String> = differing.map(|(item, _)| item.read.join(" ")).collect();
        self.violations.extend(oracles::loss(promise, begun, &missing, &changed));
        self.violations.extend(oracles::disturbance(promise, &notices));
        self.note(format!("lost {}", self.deployment.primaries().first().unwrap_or(&0)));
        if promise.loss == Loss::Everything {
            self.note(": > acknowledged");
        }
        if !changed.is_empty() {
            self.fill()?;
            self.await_clients()?;
            self.clients.ledger.lock().notices.clear();
        }
        if self.model.has(Setting::Cache) { self.judge_evictions() } else { Ok(()) }
    }

    /// Judges the memory, the descriptors and the log of each process.
    pub(super) fn judge_processes(&self, age: Duration) -> Done {
        let deployment = &self.deployment;
        let usage = |pid: u32, log| {
            let directory = format!("/proc/{pid}");
            let status = std::fs::read_to_string(format!("{directory}/status")).ok()?;
            let kibibytes = |name| field(&status, name).split_whitespace().next()?.parse::<u64>().ok();
            let memory = kibibytes("VmHWM")?.saturating_sub(kibibytes("RssFile")?) << 10;
            let descriptors = std::fs::read_dir(format!("{directory}/fd")).ok()?.count();
            Some(Usage { memory, descriptors, log })
        };
        let judge = |host: &usize| {
            let usage = usage(deployment[*host].process.as_ref()?.id(), deployment[*host].log())?;
            oracles::process(&format!("the process on host {host}"), &usage, age)
                .or_else(|| oracles::resident(*host, usage.memory).filter(|_| self.model.has(Setting::Cache)))
        };
        let of_service = self.services.iter().find_map(|(name, service)| {
            oracles::process(name, &usage(service.process.id(), self.read_log(name))?, age)
        });
        self.deployment.nodes.keys().find_map(judge).or(of_service).map_or(Ok(()), Err)
    }

    /// Stops the clients, and judges the copies.
    pub(super) fn judge_copies(&mut self) -> Done {
        self.clients.crew.finish();
        let deadline = Instant::now() + CATCH_UP_MAX;
        loop {
            let shards = self.heal()?;
            let copies = |(primary, replicas): (&usize, &Vec<usize>)| {
                [primary].into_iter().chain(replicas).map(|host| self.copy(*host)).collect()
            };
            match oracles::copies(&shards.iter().map(copies).collect::<Vec<_>>()) {
                Some(violation) if Instant::now() > deadline => return Err(violation),
                Some(_) => self.sleep(Duration::from_millis(300))?,
                None => return Ok(()),
            }
        }
    }

    fn copy(&self, host: usize) -> Copy {
        let expiries: Option<Vec<Reply>> = self.deployment.with_client(host, |client| {
            // Outside of a cluster, this is an error without effect.
            client.call(&["READONLY"])?;
            (0..TAGS.len()).map(|tag| client.call(&["PEXPIRETIME", &key(tag, "expiring")])).collect()
        });
        Copy {
            host,
            digest: self.deployment.say(host, "DEBUG DIGEST").unwrap_or_else(|why| why),
            libraries: self.deployment.call(host, &["FUNCTION", "LIST"]).map_or(0, |all| all.items().len()),
            expiries: expiries.iter().flatten().filter_map(Reply::integer).collect(),
        }
    }
}
