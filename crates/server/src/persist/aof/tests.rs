//! Tests that the dataset comes back from the files. If they are cut off or damaged, a start either loads the complete
//! part or reports the error.

mod crashes;

use std::fs;
use std::path::Path;
use std::sync::Arc;

use quorate_config::{Config, Fsync};
use quorate_keyspace::Db;
use quorate_stdx::Offset;

use super::start;
use super::{Aof, Phase};
use crate::control::replication;
use crate::control::server::Server;
use crate::persist::save::Base;
use crate::persist::tests::written;

/// A server whose append-only file is in `directory`.
fn server(directory: &Path, change: impl FnOnce(&mut Config)) -> Arc<Server> {
    let mut config = Config::default();
    config.append_only.enabled = true;
    config.append_only.directory = directory.to_str().unwrap().into();
    config.append_only.fsync = Fsync::EverySecond;
    config.snapshots.checksum = false;
    change(&mut config);
    Server::new(config, None, 1)
}

/// Starts as a server does: loads the files, and follows the log from there.
fn start(server: &Arc<Server>) -> Result<(), String> {
    let mut loaded = start::find(server)?.map(|files| files.load(&server.storage, || Ok(()))).transpose()?;
    if let Some(loaded) = &mut loaded {
        server.control.loaded(server, loaded, 2);
    }
    replication::begin(server, &[]);
    server.space.join().exclusively(|exclusive| start::open(server, exclusive, loaded.as_ref()))
}

pub(super) fn started(directory: &Path) -> Arc<Server> {
    let server = server(directory, |_| {});
    start(&server).unwrap();
    server
}

/// Appends a request to the log, as if it had been run.
fn log(server: &Server, db: u16, words: &[&str]) {
    server.replog.append(Db(db), &encoded(words));
}

fn encoded(words: &[&str]) -> Vec<u8> {
    let mut request = Vec::new();
    quorate_resp::encode_request(&mut request, words);
    request
}

/// All keys with their values.
fn dataset(server: &Server) -> Vec<String> {
    let bytes = written(server, None);
    let mut reader = quorate_formats::rdb::Reader::new(&bytes[..], Default::default()).unwrap();
    let mut found = Vec::new();
    let mut db = 0;
    loop {
        match reader.next().unwrap() {
            quorate_formats::rdb::Item::SelectDb(number) => db = number,
            quorate_formats::rdb::Item::Entry(entry) => {
                let value = entry.value.as_ref();
                let quorate_values::ValueRef::Str(text) = value else { panic!("all values are strings") };
                let key = entry.key.escape_ascii();
                let text = text.to_vec();
                found.push(format!("{db}/{key}={}", text.escape_ascii()));
            }
            quorate_formats::rdb::Item::End { .. } => break,
            _ => {}
        }
    }
    found.sort();
    found
}

/// The state after a step of [`sample`].
struct Checkpoint {
    /// The length of the increment, bytes.
    end: u64,
    keys: Vec<String>,
}

/// Writes a few requests through the log, in several databases and a transaction. Returns the directory, and the state after each step.
fn sample() -> (tempfile::TempDir, Vec<Checkpoint>) {
    let directory = tempfile::tempdir().unwrap();
    let first = started(directory.path());
    let path = directory.path().join("appendonly.aof.1.incr.aof");
    let mut states = vec![Checkpoint { end: 0, keys: Vec::new() }];
    let mut note = |keys: &[&str]| {
        assert!(first.aof.write(&first));
        let mut all: Vec<String> = states.last().map(|state| state.keys.clone()).unwrap_or_default();
        all.extend(keys.iter().map(|key| (*key).to_owned()));
        all.sort();
        states.push(Checkpoint { end: fs::metadata(&path).unwrap().len(), keys: all });
    };
    log(&first, 0, &["SET", "a", "1"]);
    note(&["0/a=1"]);
    log(&first, 3, &["SET", "b", "line\r\nline"]);
    note(&["3/b=line\\r\\nline"]);
    first.replog.append_aside(b"*1\r\n$4\r\nPING\r\n");
    let requests = [encoded(&["SET", "c", "3"]), encoded(&["SET", "d", "4"])];
    first.replog.append_all(&[], requests.iter().map(|request| (Db(3), request.as_slice())));
    note(&["3/c=3", "3/d=4"]);
    (directory, states)
}

fn copy(from: &Path) -> tempfile::TempDir {
    let to = tempfile::tempdir().unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        fs::copy(entry.path(), to.path().join(entry.file_name())).unwrap();
    }
    to
}

#[test]
fn what_the_log_holds_comes_back_and_goes_on_behind_it() {
    let (directory, states) = sample();
    let second = started(directory.path());
    assert_eq!(dataset(&second), states.last().unwrap().keys);
    log(&second, 0, &["SET", "e", "5"]);
    assert!(second.aof.write(&second) && second.aof.sync(&second));
    assert_eq!(second.aof.durable_offset(), Some(second.replog.end()));
    let third = started(directory.path());
    assert_eq!(dataset(&third).len(), 5);
    // Its history continues the second server's where that ended, including the bytes of PINGs.
    let (previous, limit) = third.history.load().previous().expect("it continues a history");
    assert_eq!((previous, limit), (second.history.load().id(), second.replog.end()));
}

#[test]
fn what_another_server_has_written_behind_the_log_is_loaded_and_is_not_of_the_history() {
    let (directory, _) = sample();
    let continues = |foreign: &[&[&str]]| {
        let copied = copy(directory.path());
        let path = copied.path().join("appendonly.aof.1.incr.aof");
        let mut bytes = fs::read(&path).unwrap();
        for words in foreign {
            quorate_resp::encode_request(&mut bytes, words);
        }
        fs::write(&path, bytes).unwrap();
        let server = started(copied.path());
        let continues = server.history.load().previous().is_some();
        // After our next write, the position is known again, so that the lineage survives the next restart.
        log(&server, 2, &["SET", "y", "25"]);
        assert!(server.aof.write(&server));
        let files = start::find(&server).unwrap().unwrap();
        let again = self::server(copied.path(), |_| {});
        let position = files.load(&again.storage, || Ok(())).unwrap().replication;
        assert_eq!(position, server.position());
        continues
    };
    assert!(continues(&[]));
    assert!(!continues(&[&["SELECT", "0"], &["SET", "z", "26"]]));
    assert!(continues(&[&["select", "3"]]), "a SELECT of ours");
    assert!(!continues(&[&["SELECT", "3"]]));
    assert!(!continues(&[&["MULTI"], &["SELECT", "0"], &["SET", "z", "26"], &["EXEC"]]));
}

#[test]
fn an_increment_that_is_cut_anywhere_is_taken_up_to_its_last_whole_request_or_refused() {
    let (directory, states) = sample();
    let whole = fs::read(directory.path().join("appendonly.aof.1.incr.aof")).unwrap();
    for len in 0..whole.len() {
        let cut = copy(directory.path());
        let path = cut.path().join("appendonly.aof.1.incr.aof");
        fs::write(&path, &whole[..len]).unwrap();
        let strict = server(cut.path(), |config| config.append_only.load_truncated = false);
        let refused = start(&strict).err();
        if refused.is_some() {
            assert_eq!(fs::read(&path).unwrap(), whole[..len], "a file that is refused is left as it is");
        }
        let lenient = started(cut.path());
        let expected = states.iter().rev().find(|state| state.end <= len as u64).unwrap();
        assert_eq!(dataset(&lenient), expected.keys, "{len}");
        match refused {
            Some(why) => assert!(why.starts_with("Unexpected end of file reading the append only file"), "{why}"),
            None => assert_eq!(dataset(&strict), expected.keys, "{len}"),
        }
        log(&lenient, 0, &["SET", "z", "26"]);
        assert!(lenient.aof.write(&lenient));
        let again = server(cut.path(), |config| config.append_only.load_truncated = false);
        start(&again).unwrap();
        assert_eq!(dataset(&again).len(), expected.keys.len() + 1, "{len}: what was cut off is gone from the file");
    }
}

#[test]
fn a_file_that_is_not_the_last_and_a_base_must_be_whole() {
    let (directory, _) = sample();
    let base = fs::read(directory.path().join("appendonly.aof.1.base.rdb")).unwrap();
    for len in 1..base.len() {
        fs::write(directory.path().join("appendonly.aof.1.base.rdb"), &base[..len]).unwrap();
        assert!(start(&server(directory.path(), |_| {})).is_err(), "{len}");
    }
    fs::write(directory.path().join("appendonly.aof.1.base.rdb"), &base).unwrap();
    let manifest = directory.path().join("appendonly.aof.manifest");
    let text = [&fs::read(&manifest).unwrap()[..], b"file appendonly.aof.2.incr.aof seq 2 type i\n"].concat();
    fs::write(&manifest, text).unwrap();
    fs::write(directory.path().join("appendonly.aof.2.incr.aof"), b"").unwrap();
    started(directory.path());
    let first = directory.path().join("appendonly.aof.1.incr.aof");
    let whole = fs::read(&first).unwrap();
    fs::write(&first, &whole[..whole.len() - 1]).unwrap();
    let why = start(&server(directory.path(), |_| {})).unwrap_err();
    assert!(why.contains("the truncated file is not the last file"), "{why}");
}

#[test]
fn a_byte_that_is_altered_anywhere_is_loaded_or_refused_and_nothing_else() {
    let (directory, _) = sample();
    for name in ["appendonly.aof.1.incr.aof", "appendonly.aof.manifest"] {
        let whole = fs::read(directory.path().join(name)).unwrap();
        for at in 0..whole.len() {
            let altered = copy(directory.path());
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(altered.path().join(name), &bytes).unwrap();
            let server = server(altered.path(), |_| {});
            if let Err(why) = start(&server) {
                assert!(!why.is_empty());
            }
        }
    }
}

#[test]
fn a_start_between_any_two_steps_of_a_rewrite_finds_the_dataset() {
    let (directory, states) = sample();
    let expected = &states.last().unwrap().keys;
    let finds = |what: &str| {
        let copied = copy(directory.path());
        let server = started(copied.path());
        assert_eq!(&dataset(&server), expected, "{what}");
        let names: Vec<_> = fs::read_dir(copied.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert!(names.iter().all(|name| !name.to_string_lossy().starts_with("temp-")), "{what}: {names:?}");
    };
    let at = |name: &str| directory.path().join(name);
    fs::write(at("appendonly.aof.2.incr.aof"), b"").unwrap();
    finds("the next increment is there, and no manifest names it");
    fs::write(at("temp-appendonly.aof.manifest"), b"file append").unwrap();
    finds("the manifest that names it is half written");
    let before = fs::read(at("appendonly.aof.manifest")).unwrap();
    fs::write(at("appendonly.aof.manifest"), [&before[..], b"file appendonly.aof.2.incr.aof seq 2 type i\n"].concat())
        .unwrap();
    finds("the manifest names it");
    fs::write(at("temp-77.0.rdb"), b"REDIS0010").unwrap();
    finds("the base is half written");
    let complete = server(directory.path(), |config| config.append_only.snapshot_first = false);
    let loaded = start::find(&complete).unwrap().unwrap().load(&complete.storage, || Ok(())).unwrap();
    assert!(loaded.replication.is_some());
    fs::write(at("appendonly.aof.2.base.aof"), written(&complete, Some(Base::Requests))).unwrap();
    finds("the base is complete, and no manifest names it");
    let after = b"file appendonly.aof.2.base.aof seq 2 type b\nfile appendonly.aof.1.base.rdb seq 1 type h\n\
                  file appendonly.aof.1.incr.aof seq 1 type h\nfile appendonly.aof.2.incr.aof seq 2 type i\n";
    fs::write(at("appendonly.aof.manifest"), after).unwrap();
    finds("the manifest names the base, and what was before is there");
    fs::remove_file(at("appendonly.aof.1.incr.aof")).unwrap();
    finds("some of what was before is gone");
}

#[test]
fn marks_go_on_when_the_log_starts_over() {
    let directory = tempfile::tempdir().unwrap();
    let server = started(directory.path());
    log(&server, 0, &["SET", "a", "1"]);
    let before = server.disk.end_mark(&server.replog);
    server.space.join().exclusively(|_| {
        server.aof.before_restart(&server);
        server.replog.restart_at(Offset(7));
        server.aof.after_restart(&server);
    });
    assert!(server.disk.end_mark(&server.replog) >= before);
    log(&server, 0, &["SET", "b", "2"]);
    assert!(server.aof.write(&server) && server.aof.sync(&server));
    assert_eq!(server.disk.durable_mark(), server.disk.end_mark(&server.replog));
    assert_eq!(server.aof.durable_offset(), Some(server.replog.end()));
    let again = started(directory.path());
    assert_eq!(dataset(&again), ["0/a=1", "0/b=2"]);
}

#[test]
fn a_write_that_fails_is_undone_and_done_again() {
    let directory = tempfile::tempdir().unwrap();
    let server = started(directory.path());
    log(&server, 0, &["SET", "a", "1"]);
    assert!(server.aof.write(&server));
    // Writing to a file that is open only for reading fails.
    let path = directory.path().join("appendonly.aof.1.incr.aof");
    let broken = server.aof.writer.lock().as_mut().unwrap().exchange_file(fs::File::open(&path).unwrap().into());
    log(&server, 0, &["SET", "b", "2"]);
    assert!(!server.aof.write(&server));
    assert!(server.aof.failure.lock().is_some());
    let length = fs::metadata(&path).unwrap().len();
    server.aof.writer.lock().as_mut().unwrap().exchange_file(broken);
    assert!(server.aof.write(&server));
    assert!(fs::metadata(&path).unwrap().len() > length);
    let again = started(directory.path());
    assert_eq!(dataset(&again), ["0/a=1", "0/b=2"]);
}

#[test]
fn a_dataset_that_is_replaced_leaves_the_files_as_they_are_until_there_is_another() {
    let directory = tempfile::tempdir().unwrap();
    let server = started(directory.path());
    log(&server, 0, &["SET", "a", "1"]);
    let mut member = server.space.join();
    member.exclusively(|_| {
        server.aof.suspend(&server);
        server.replog.close();
    });
    assert_eq!((server.aof.phase(), server.disk.follows_log()), (Phase::Awaited, false));
    let path = directory.path().join("appendonly.aof.1.incr.aof");
    assert!(fs::read(&path).unwrap().ends_with(b"$1\r\n1\r\n"), "what had been logged is in the file");
    member.exclusively(|_| {
        server.replog.open(Offset(1000), 1 << 20);
        server.aof.after_restart(&server);
    });
    assert_eq!(server.aof.phase(), Phase::Begun);
    assert!(Aof::directory(&server).manifest().exists());
}
