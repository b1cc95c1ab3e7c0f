//! Replaces our dataset by that of our own append-only file at an earlier offset, in place of a snapshot of the primary.

use std::cell::Cell;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crossbeam_channel::Receiver;
use quorate_keyspace::Db;
use quorate_replication::replica;
use quorate_stdx::Offset;

use super::{Go, Head, Job, PROGRESS_INTERVAL, offer, replace, tell};
use crate::persist::aof::rewind::Cut;

pub(super) fn run(job: &Job<'_>, orders: &Receiver<Go>, to: Offset) {
    if let Err(error) = rewind(job, orders, to) {
        let why = format!("can't rewind the append-only file to offset {to}: {error}. A full sync follows");
        tell(job.server, replica::Input::LoadFailed { link: job.upstream.link, why, lasting: false });
    }
}

fn rewind(job: &Job<'_>, orders: &Receiver<Go>, to: Offset) -> io::Result<()> {
    let server = job.server;
    let link = job.upstream.link;
    let _alone = server.control.full_sync.lock();
    let told = Cell::new(Instant::now());
    let watch = || {
        job.check_link()?;
        if told.get().elapsed() >= PROGRESS_INTERVAL {
            told.set(Instant::now());
            tell(server, replica::Input::Heard { link, read: 0 });
        }
        Ok(())
    };
    let cut = Cut::find(server, to, &watch)?;
    let is_wanted = offer(job, orders, Head::default());
    if !is_wanted {
        return Ok(());
    }
    let length = server.aof.figures(server).size;
    let loaded = replace(job, length, |member| cut.load(&server.storage, member, &watch))?;
    server.stream.select(Db(loaded.stream_db));
    job.upstream.is_rewound.store(true, Ordering::Release);
    tell(server, replica::Input::Loaded { link, has_keys: server.keys() > 0, lineage: None });
    Ok(())
}
