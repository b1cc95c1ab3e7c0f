//! An outage of all processes, and the operator who afterwards does only what `quorate status` prints.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_stdx::Rng;

use super::dataset::{TAGS, key};
use super::day::{Action, Step, Target};
use super::oracles::{Oracle, Violation};
use super::site::{Done, Site};
use crate::drawing::{one_of, take_one};
use crate::router::Discovery;
use crate::writers::ledger::numbers;
use crate::{Ran, Server};

impl Site {
    /// Kills all processes, and starts them in a drawn order. Some servers have lost their files, or have old ones.
    pub(super) fn outage(&mut self, step: Step) -> Done {
        let mut rng = Rng::new(u64::from(step.pick) << 8 | self.deployment.nodes.len() as u64);
        let mut hosts = self.deployment.all();
        let shards = self.deployment.check_links()?;
        self.deployment.kill_together(&hosts);
        let mut victims = Vec::new();
        for (primary, mut copies) in shards {
            copies.push(primary);
            // One copy of each shard stays intact.
            for _ in 0..rng.below(copies.len() as u64) {
                victims.push(take_one(&mut rng, &mut copies));
            }
        }
        for host in victims {
            match rng.below(3) {
                0 if self.old_directories.contains_key(&host) => self.put_old_directory_back(host)?,
                1 => self.deployment.remove_files(host, |name| name == "appendonlydir" || name == "dump.rdb"),
                2 if self.model.topology.forms_itself() => {
                    self.deployment.remove_files(host, |_| true);
                    // The table in an old directory would name a node that is gone.
                    self.old_directories.clear();
                }
                _ => self.lose_data(host),
            }
        }
        let gap = one_of(&mut rng, &[0, 1000, 4000]);
        while !hosts.is_empty() {
            self.deployment.start_processes(&[take_one(&mut rng, &mut hosts)]);
            self.sleep(Duration::from_millis(rng.below(gap + 1)))?;
        }
        Ok(())
    }

    /// Runs the commands that `quorate status` names, if any.
    pub(super) fn obey_status(&mut self) -> Done {
        let (_, report) = self.run_tool(&format!("status {}", self.deployment.endpoints(&self.deployment.all())))?;
        for (at, command) in commands(&report) {
            let is_there = |host: &&usize| {
                let address = self.deployment.address(**host);
                let name = self.deployment.name(**host);
                at == address.to_string() || at == format!("{name}:{}", address.port())
            };
            let host = *self.deployment.nodes.keys().find(is_there).ok_or_else(|| format!("status names {at}"))?;
            // A Sentinel may be faster. Then the next report has other commands.
            let _ = self.order(host, command);
            self.has_needed_operator = true;
        }
        // All processes run, so the nodes that the cluster misses are lost for good.
        if let Some(line) = tool_for_lost_nodes(&report).filter(|_| commands(&report).is_empty()) {
            self.note(self.tool_line(&line));
            self.run_tool(&line)?;
            self.has_needed_operator = true;
        }
        let primaries = self.deployment.primaries();
        if let (Discovery::Configured, [primary]) = (self.model.topology.discovery(), &primaries[..]) {
            self.deployment.tell_clients(*primary);
        }
        Ok(())
    }

    /// Notes the writes in the files that servers have set aside, replays the snapshots, and removes all files.
    pub(super) fn clear_set_aside(&mut self, step: Step) -> Done {
        // protocols/restarts.md: outside of a cluster, a primary without its directory takes writes at once, and its replicas follow.
        let empties_primary = step.accident == Some(Action::LoseData) && step.target() == Target::Primary;
        let needs_files = step.action == Action::Outage || empties_primary && !self.model.topology.is_cluster();
        for host in self.deployment.servers() {
            let entries =
                std::fs::read_dir(self.deployment[host].directory().join("set-aside")).into_iter().flatten().flatten();
            for entry in entries {
                if entry.file_name().as_encoded_bytes().starts_with(b"temp-") {
                    continue;
                }
                let path = entry.path();
                let is_snapshot = path.extension().is_some_and(|extension| extension == "rdb");
                if is_snapshot && step.action == Action::Kill && self.model.has_only_this_build() {
                    let text = format!("host {host} has set a snapshot aside after kill -9");
                    self.violations.push(Violation { oracle: Oracle::Copies, text });
                }
                if needs_files {
                    self.set_aside.extend(numbers_in(&self.builds.server, &path, is_snapshot)?);
                }
                if needs_files && is_snapshot {
                    let primary = self.primary_of(host)?;
                    self.tool(&format!("set-aside replay {} {}", path.display(), self.deployment.endpoint(primary)))?;
                }
                self.tool(&format!("set-aside remove {}", path.display()))?;
            }
        }
        Ok(())
    }
}

/// The text after the first `marker`.
fn after<'a>(text: &'a str, marker: &str) -> Option<&'a str> {
    text.split_once(marker).map(|(_, rest)| rest)
}

/// The numbered commands in a report of `quorate status`, each with the address at which it runs.
fn commands(report: &str) -> Vec<(&str, &str)> {
    let plans = report.lines().filter_map(|line| after(after(line, "run these commands")?, ": ("));
    plans.flat_map(|plan| plan.split(" (")).filter_map(|step| after(step, ") at ")?.split_once(": ")).collect()
}

/// The command of `quorate cluster` that a report names for nodes that are lost for good.
fn tool_for_lost_nodes(report: &str) -> Option<String> {
    // `run_tool` adds the options of the connection, so this takes only the last words.
    let printed = |condition: &str, verb: &str, argument_count: usize| {
        let marker = format!("{condition}, run quorate cluster {verb} ");
        let words = Vec::from_iter(report.lines().find_map(|line| after(line, &marker))?.split(' '));
        Some(format!("cluster {verb} {}", words.rchunks(argument_count).next()?.join(" ")))
    };
    printed("lost for good", "recover", 1)
        .or_else(|| printed("no replica takes over", "recover", 1))
        .or_else(|| printed("lost for good", "del-node", 2))
}

/// The numbers of the clients' writes in a file.
fn numbers_in(program: &Path, file: &Path, is_snapshot: bool) -> Result<BTreeSet<u64>, String> {
    let run = |words: &[&str]| Some(Ran::of(Command::new(program).arg("set-aside").args(words))).filter(Ran::is_ok);
    let name = file.to_string_lossy();
    let failed = || format!("can't read {}", file.display());
    if !is_snapshot {
        let shown = run(&["show", &name]).ok_or_else(failed)?.out;
        let writes = shown
            .lines()
            .filter(|line| ["SADD", "PUSH", "HINCRBY", "HSET", "permanent"].iter().any(|word| line.contains(word)));
        return Ok(writes.flat_map(|line| line.split('"').filter_map(|word| word.parse().ok())).collect());
    }
    let server = Server::of_build(program);
    run(&["replay", &name, &server.address().to_string()]).ok_or_else(failed)?;
    let names = ["left", "right", "written", "session", "queue", "done"];
    let keys = (0..TAGS.len()).flat_map(|tag| names.map(|name| key(tag, name)));
    let fields = (0..TAGS.len()).filter_map(|tag| server.call(&["HVALS", &key(tag, "fields")]));
    Ok(keys.filter_map(|key| server.call(&["SORT", &key, "BY", "nosort"])).chain(fields).flat_map(numbers).collect())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_commands_of_a_plan_are_found_in_a_report() {
        let report = "problems\n  down  a:1  keeps 3 keys (x). If so, run these commands, which lose no write: (1) back up a:1 \
                      with redis-cli (2) at [::1]:2: REPLICAOF NO ONE (3) at b:3: CONFIG REWRITE\ndown: 2 nodes";
        assert_eq!(super::commands(report), [("[::1]:2", "REPLICAOF NO ONE"), ("b:3", "CONFIG REWRITE")]);
    }
}
