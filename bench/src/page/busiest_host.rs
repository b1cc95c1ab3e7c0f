//! Measures the CPU time of the busiest host for each command, with one shard and with three.
//!
//! On separate machines, that host limits a store, and shared cores don't distort its CPU time much. The store's clients use the
//! proxy. Those of Redis divide their pipelines among the primaries, as a cluster client does.

use std::time::Duration;

use anyhow::{Context, Result};

use super::table::Table;
use crate::cases::{Batch, Reply, Walk};
use crate::load::{Bounds, Load};
use crate::options::Effort;
use crate::server::{Kind, Launcher};
use crate::stats::Samples;
use crate::store::MOST_KEYS;
use crate::store::deployment::{Deployment, SHARD_TAGS};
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
struct Clients {
    load: Load,
    count: usize,
    pipeline_len: usize,
}

impl Clients {
    /// Works for one round, and returns the number of requests.
    fn work(&mut self, effort: &Effort) -> Result<u64> {
        let bounds = Bounds { warmup: Duration::ZERO, window: effort.window, requests: u64::MAX };
        let window = self.load.measure(bounds, || Ok(Duration::ZERO))?;
        // Each client finishes one pipeline after the window.
        Ok((window.requests + self.count as u64) * self.pipeline_len as u64)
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
        for Clients { mut load, .. } in connect(&deployment, &fill, Walk::ascending, effort)? {
            load.exactly(effort.keys.min(MOST_KEYS).div_ceil(fill.len as u64))?;
        }
        for (pipeline, row) in pipelines.iter().zip(&mut rows) {
            let is_refused = pipeline.spans_slots && deployment.is_redis_cluster();
            let cost = if is_refused { None } else { Some(median_cost(&deployment, pipeline, effort)?) };
            row.push(cost);
        }
    }
    let mut table = Table::new("CPU time of the busiest host for each request, µs", &COLUMNS);
    for (pipeline, row) in pipelines.iter().zip(rows) {
        table.push(pipeline.name, row);
    }
    Ok(table)
}

/// In microseconds.
fn median_cost(deployment: &Deployment, pipeline: &Pipeline<'_>, effort: &Effort) -> Result<f64> {
    let mut loads = connect(deployment, pipeline, Walk::scattered, effort)?;
    let mut costs = Samples::default();
    for _ in 0..effort.rounds {
        let before = deployment.cpu_times()?;
        let request_count = std::thread::scope(|scope| -> Result<u64> {
            let threads = Vec::from_iter(loads.iter_mut().map(|clients| scope.spawn(|| clients.work(effort))));
            threads.into_iter().map(|thread| thread.join().expect("a load doesn't panic")).sum()
        });
        let request_count = request_count.with_context(|| pipeline.name.to_owned())?;
        let used = deployment.cpu_times()?.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before));
        costs.push(used.max().unwrap_or_default().as_secs_f64() * 1e6 / request_count as f64);
    }
    Ok(costs.median())
}

fn connect(
    deployment: &Deployment,
    pipeline: &Pipeline<'_>,
    walk: fn(u64) -> Walk,
    effort: &Effort,
) -> Result<Vec<Clients>> {
    let key_count = effort.keys.min(MOST_KEYS);
    let open = |endpoint: &Endpoint, clients: usize, requests: &[&str], keys: Walk| -> Result<Clients> {
        let text = requests.join(" ; ");
        let reply = Reply::Several(text.split(" ; ").count());
        let batch = Batch::new(&text, 1, keys);
        let load = Load::logged_in(std::slice::from_ref(endpoint), clients, &deployment.password, batch, reply)?;
        Ok(Clients { load, count: clients, pipeline_len: requests.len() })
    };
    let clients = CLIENTS_PER_SHARD * deployment.shards();
    if !deployment.is_redis_cluster() {
        let mut requests = vec![pipeline.request; pipeline.len];
        if pipeline.has_shared_key {
            requests[pipeline.len - 1] = "SET last $value";
        }
        return Ok(vec![open(deployment.entrance(), clients, &requests, walk(key_count))?]);
    }
    let mut loads = Vec::new();
    for (shard, tag) in SHARD_TAGS.iter().enumerate() {
        let request = pipeline.request.replace("$key", &format!("$numbered:{tag}:"));
        let shared = format!("SET {tag}last $value");
        let mut requests = vec![&*request; (pipeline.len / SHARD_TAGS.len()).max(1)];
        if pipeline.has_shared_key && shard == 0 {
            requests.push(&shared);
        }
        // A single request is at one primary at a time.
        let clients = if pipeline.len == 1 { CLIENTS_PER_SHARD } else { clients };
        loads.push(open(&deployment.hosts[shard], clients, &requests, walk(key_count / SHARD_TAGS.len() as u64))?);
    }
    Ok(loads)
}
