//! Measures the CPU time of the busiest host for each command, with one shard and with three.
//!
//! On separate machines, that host limits a store, and shared cores don't distort its CPU time much. The store's clients use the
//! proxy. Those of Redis divide their pipelines among the primaries, as a cluster client does.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Context, Result};

use super::table::Table;
use crate::cases::{Batch, Reply, Walk};
use crate::load::Load;
use crate::options::Effort;
use crate::server::{Kind, Launcher};
use crate::stats::Samples;
use crate::store::deployment::{Deployment, SHARD_TAGS};
use crate::store::{MOST_KEYS, bounds};
use crate::transport::Endpoint;

const COLUMNS: [&str; 4] =
    ["store, one shard", "store, three shards", "Redis, one shard", "Redis cluster, three shards"];
const CLIENTS_PER_SHARD: usize = 30;
const SET: &str = "SET $key $value";
const GET: &str = "GET $key";

struct Pipeline<'p> {
    name: &'p str,
    request: &'p str,
    len: usize,
    /// Its last request writes a key that all clients share.
    has_shared_key: bool,
    /// A Redis cluster refuses it.
    spans_slots: bool,
}

/// The clients at one port.
struct Clients<'d> {
    endpoint: &'d Endpoint,
    count: usize,
    requests: Vec<String>,
    key_count: u64,
}

/// The figures of a round, for one second.
struct Rates {
    requests: f64,
    /// In microseconds.
    busiest_cpu_time: f64,
}

impl Clients<'_> {
    fn connect(&self, deployment: &Deployment, keys: Walk) -> Result<Load> {
        let text = self.requests.join(" ; ");
        let reply = Reply::Several(text.split(" ; ").count());
        let endpoints = std::slice::from_ref(self.endpoint);
        Load::logged_in(endpoints, self.count, &deployment.password, Batch::new(&text, 1, keys), reply)
    }

    fn work(&self, deployment: &Deployment, effort: &Effort) -> Result<Rates> {
        let mut load = self.connect(deployment, Walk::scattered(self.key_count))?;
        let readings = RefCell::new(Vec::new());
        let read_cpu_times = || {
            readings.borrow_mut().push(deployment.cpu_times()?);
            Ok(Duration::ZERO)
        };
        let window = load.measure(bounds(effort), read_cpu_times)?;
        let readings = readings.into_inner();
        let used = readings[1].iter().zip(&readings[0]).map(|(after, before)| after.saturating_sub(*before));
        let seconds = window.elapsed.as_secs_f64();
        Ok(Rates {
            requests: (window.requests * self.requests.len() as u64) as f64 / seconds,
            busiest_cpu_time: used.max().unwrap_or_default().as_secs_f64() * 1e6 / seconds,
        })
    }
}

pub(super) fn cpu_times(launcher: &Launcher, effort: &Effort) -> Result<Table> {
    let single = Pipeline { name: "SET", request: SET, len: 1, has_shared_key: false, spans_slots: false };
    let mget = format!("MGET{}", " $key".repeat(20));
    let multi = format!("MULTI ; {SET} ; {SET} ; EXEC");
    let pipelines = [
        Pipeline { name: "SET", ..single },
        Pipeline { name: "GET", request: GET, ..single },
        Pipeline { name: "SET in pipelines of 100", len: 100, ..single },
        Pipeline { name: "GET in pipelines of 100", request: GET, len: 100, ..single },
        Pipeline { name: "SET in pipelines of 16", len: 16, ..single },
        Pipeline { name: "the same, with one key that all share", len: 16, has_shared_key: true, ..single },
        Pipeline { name: "MGET of 20 keys", request: &mget, spans_slots: true, ..single },
        Pipeline { name: "MULTI with two SETs", request: &multi, spans_slots: true, ..single },
    ];
    let mut rows = Vec::from_iter(pipelines.iter().map(|_| Vec::new()));
    for (kind, shards) in [(Kind::Quorate, 1), (Kind::Quorate, 3), (Kind::Redis, 1), (Kind::Redis, 3)] {
        let deployment = Deployment::start(launcher, kind, shards).with_context(|| kind.name())?;
        let fill = Pipeline { len: 999, ..single };
        for clients in clients_of(&deployment, &fill, effort) {
            let pipeline_count = clients.key_count.div_ceil(clients.requests.len() as u64);
            clients.connect(&deployment, Walk::ascending(clients.key_count))?.exactly(pipeline_count)?;
        }
        for (pipeline, row) in pipelines.iter().zip(&mut rows) {
            let is_refused = pipeline.spans_slots && deployment.is_redis_cluster();
            let cost = if is_refused { None } else { median_cost(&deployment, pipeline, effort)? };
            row.push(cost);
        }
    }
    let mut table = Table::new("CPU time of the busiest host for each request, µs", &COLUMNS);
    for (pipeline, row) in pipelines.iter().zip(rows) {
        table.push(pipeline.name, row);
    }
    Ok(table)
}

/// In microseconds. `None` if each round has ended before its first reply.
fn median_cost(deployment: &Deployment, pipeline: &Pipeline<'_>, effort: &Effort) -> Result<Option<f64>> {
    let all = clients_of(deployment, pipeline, effort);
    let mut costs = Samples::default();
    for _ in 0..effort.rounds {
        let rates = std::thread::scope(|scope| -> Result<Vec<Rates>> {
            let threads = Vec::from_iter(all.iter().map(|clients| scope.spawn(|| clients.work(deployment, effort))));
            threads.into_iter().map(|thread| thread.join().expect("a load doesn't panic")).collect()
        });
        let rates = rates.with_context(|| pipeline.name.to_owned())?;
        let requests: f64 = rates.iter().map(|rates| rates.requests).sum();
        if requests > 0.0 {
            costs.push(rates[0].busiest_cpu_time / requests);
        }
    }
    Ok(costs.iter().next().map(|_| costs.median()))
}

fn clients_of<'d>(deployment: &'d Deployment, pipeline: &Pipeline<'_>, effort: &Effort) -> Vec<Clients<'d>> {
    let key_count = effort.keys.min(MOST_KEYS);
    let count = CLIENTS_PER_SHARD * deployment.shards();
    if !deployment.is_redis_cluster() {
        let mut requests = vec![pipeline.request.to_owned(); pipeline.len];
        if pipeline.has_shared_key {
            requests[pipeline.len - 1] = "SET last $value".to_owned();
        }
        return vec![Clients { endpoint: deployment.entrance(), count, requests, key_count }];
    }
    let mut all = Vec::new();
    for (shard, tag) in SHARD_TAGS.iter().enumerate() {
        let request = pipeline.request.replace("$key", &format!("$numbered:{tag}:"));
        let mut requests = vec![request; (pipeline.len / SHARD_TAGS.len()).max(1)];
        if pipeline.has_shared_key && shard == 0 {
            requests.push(format!("SET {tag}last $value"));
        }
        // A single request is at one primary at a time.
        let count = if pipeline.len == 1 { CLIENTS_PER_SHARD } else { count };
        let key_count = key_count / SHARD_TAGS.len() as u64;
        all.push(Clients { endpoint: &deployment.hosts[shard], count, requests, key_count });
    }
    all
}
