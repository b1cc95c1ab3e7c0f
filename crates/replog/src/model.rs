//! Checks the log with loom, in every order of its steps.

use super::*;
use loom::thread;

fn check(model: impl Fn() + Sync + Send + 'static) {
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound = Some(3);
    builder.check(model);
}

fn spawn_writer(replog: &Arc<ReplicationLog>, requests: &'static [&[u8]]) -> thread::JoinHandle<()> {
    let replog = Arc::clone(replog);
    thread::spawn(move || {
        for request in requests.iter() {
            replog.append_raw(request);
        }
    })
}

fn read(replog: &ReplicationLog, position: &Position) -> Vec<u8> {
    replog.stretch(position, usize::MAX).slices().flatten().copied().collect()
}

#[test]
fn a_reader_sees_whole_requests_in_their_order_while_the_writer_goes_on() {
    check(|| {
        let replog = Arc::new(ReplicationLog::default());
        let position = replog.read_from(Offset(0)).unwrap();
        // Together they are longer than a block.
        let writer = spawn_writer(&replog, &[b"abc", b"def"]);
        let first = read(&replog, &position);
        assert!([&b""[..], b"abc", b"abcdef"].contains(&first.as_slice()), "{first:?}");
        position.set(Offset(first.len() as u64));
        writer.join().unwrap();
        assert_eq!([first, read(&replog, &position)].concat(), b"abcdef");
    });
}

#[test]
fn what_the_logs_end_promises_can_be_read() {
    check(|| {
        let replog = Arc::new(ReplicationLog::default());
        let position = replog.read_from(Offset(0)).unwrap();
        let writer = spawn_writer(&replog, &[b"abcdef"]);
        let end = replog.end();
        assert!(read(&replog, &position).len() as u64 >= end.0);
        writer.join().unwrap();
    });
}

#[test]
fn a_stretch_outlives_the_room_that_its_reader_gives_back() {
    check(|| {
        let replog = Arc::new(ReplicationLog::default());
        let position = replog.read_from(Offset(0)).unwrap();
        replog.append_raw(b"abcde");
        let stretch = replog.stretch(&position, usize::MAX);
        position.set(Offset(5));
        let writer = spawn_writer(&replog, &[b"fghij"]);
        assert_eq!(stretch.slices().flatten().copied().collect::<Vec<u8>>(), b"abcde");
        writer.join().unwrap();
        assert_eq!(read(&replog, &position), b"fghij");
    });
}

#[test]
fn two_writers_requests_do_not_mingle() {
    check(|| {
        let replog = Arc::new(ReplicationLog::default());
        let position = replog.read_from(Offset(0)).unwrap();
        let writer = spawn_writer(&replog, &[b"aaa"]);
        replog.append_raw(b"bbb");
        writer.join().unwrap();
        let all = read(&replog, &position);
        assert!([b"aaabbb", b"bbbaaa"].contains(&all.as_slice().try_into().unwrap()), "{all:?}");
    });
}

fn slot(number: usize) -> Slot {
    Slot::new(number).expect("the models use the first slots")
}

/// A log that has selected database 0, and a reader behind that.
fn selected() -> (Arc<ReplicationLog>, Arc<Position>) {
    let replog = Arc::new(ReplicationLog::default());
    let end = replog.append(Db(0), b"");
    let position = replog.read_from(end).expect("the end can be read");
    (replog, position)
}

#[test]
fn buffered_writes_to_a_slot_keep_their_order_while_a_third_thread_collects() {
    check(|| {
        let (replog, position) = selected();
        let key = Arc::new(Mutex::new(Vec::new()));
        let write = |thread: usize, bytes: &'static [u8]| {
            let replog = Arc::clone(&replog);
            let key = Arc::clone(&key);
            thread::spawn(move || {
                for byte in bytes {
                    let mut value = key.lock();
                    value.push(*byte);
                    replog.append_buffered(thread, slot(0), Db(0), &[*byte]);
                }
            })
        };
        let writers = [write(0, b"a"), write(1, b"bc")];
        replog.end();
        for writer in writers {
            writer.join().unwrap();
        }
        assert_eq!(read(&replog, &position), *key.lock());
    });
}

#[test]
fn the_end_includes_each_buffered_write_that_a_thread_has_seen() {
    check(|| {
        let (replog, position) = selected();
        let key = Arc::new(Mutex::new(false));
        let writer = {
            let replog = Arc::clone(&replog);
            let key = Arc::clone(&key);
            thread::spawn(move || {
                let mut is_set = key.lock();
                *is_set = true;
                replog.append_buffered(0, slot(0), Db(0), b"a");
                drop(is_set);
                replog.end();
            })
        };
        let is_set = *key.lock();
        assert!(!is_set || replog.end() > position.get());
        writer.join().unwrap();
    });
}

#[test]
fn a_write_is_sent_by_its_thread_or_by_the_one_that_puts_a_link_online() {
    check(|| {
        let (replog, position) = selected();
        let is_online = Arc::new(AtomicBool::new(false));
        let writer = {
            let replog = Arc::clone(&replog);
            let is_online = Arc::clone(&is_online);
            thread::spawn(move || {
                replog.append_buffered(0, slot(0), Db(0), b"a");
                replog.end();
                is_online.load(Ordering::Acquire)
            })
        };
        is_online.store(true, Ordering::Release);
        let is_sent_here = replog.end_under_lock() > position.get();
        let is_sent_by_writer = writer.join().unwrap();
        assert!(is_sent_here || is_sent_by_writer);
    });
}
