//! Tests the log on real threads.

use super::*;

fn read_all(replog: &ReplicationLog, position: &Position) -> Vec<u8> {
    replog.stretch(position, usize::MAX).slices().flatten().copied().collect()
}

#[test]
fn a_reader_sees_what_was_appended_with_the_database_in_front() {
    let replog = ReplicationLog::default();
    assert!(!replog.is_on());
    let position = replog.read_from(Offset(0)).unwrap();
    replog.append(Db(0), b"A");
    replog.append(Db(0), b"B");
    replog.append_all(&[], [(Db(11), &b"C"[..]), (Db(11), &b"D"[..])].into_iter());
    let expected = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\nAB*2\r\n$6\r\nSELECT\r\n$2\r\n11\r\n*1\r\n$5\r\nMULTI\r\nCD*1\r\n$4\r\nEXEC\r\n";
    assert_eq!(read_all(&replog, &position), expected);
    assert_eq!(replog.end(), Offset(expected.len() as u64));
}

#[test]
fn the_backlog_is_bounded_and_says_where_it_starts() {
    let replog = ReplicationLog::default();
    replog.set_backlog(100_000);
    for _ in 0..1000 {
        replog.append_raw(&[7; 1000]);
    }
    assert_eq!(replog.backlog(), Some(Offset(900_000)..Offset(1_000_000)));
    assert!(replog.heap_bytes() <= 100_000 + 2 * BLOCK);
    assert!(replog.read_from(Offset(700_000)).is_none());
    let position = replog.read_from(Offset(900_000)).unwrap();
    assert_eq!(read_all(&replog, &position).len(), 100_000);
}

#[test]
fn blocks_that_were_made_ahead_take_the_next_bytes() {
    let replog = ReplicationLog::default();
    replog.provide();
    assert_eq!(replog.heap_bytes(), 0, "the log has no reader");
    replog.set_backlog(1 << 20);
    replog.append_raw(&[1; 10]);
    replog.provide();
    let ahead = replog.heap_bytes();
    assert!(ahead >= (1 + SPARE) * BLOCK);
    let position = replog.read_from(Offset(0)).unwrap();
    for number in 0..=255u8 {
        replog.append_raw(&[number; BLOCK / 64]);
        if number == 2 {
            replog.provide();
            assert_eq!(replog.heap_bytes(), ahead, "none was used since");
        }
    }
    let expected = (0..=255u8).flat_map(|number| [number; BLOCK / 64]);
    assert!(read_all(&replog, &position).into_iter().eq([1; 10].into_iter().chain(expected)));
    assert_eq!(replog.heap_bytes() / BLOCK, ahead / BLOCK, "the spare blocks are used up");
    replog.provide();
    assert!(replog.heap_bytes() >= ahead + (SPARE - 1) * BLOCK);
    replog.close();
    assert!(replog.heap_bytes() < BLOCK);
}

#[test]
fn a_slow_reader_keeps_its_bytes_until_it_is_forgotten() {
    let replog = ReplicationLog::default();
    replog.set_backlog(1000);
    let position = replog.read_from(Offset(0)).unwrap();
    for number in 0..=255u8 {
        replog.append_raw(&[number; 4096]);
    }
    let bytes = read_all(&replog, &position);
    assert_eq!(bytes.len(), 256 * 4096);
    assert!(bytes.chunks(4096).enumerate().all(|(number, chunk)| chunk.iter().all(|&byte| byte == number as u8)));
    let start = |replog: &ReplicationLog| replog.backlog().unwrap().start;
    assert_eq!(start(&replog), Offset(0), "bytes that one reader needs are there for all");
    replog.forget(&position);
    assert!(replog.heap_bytes() <= 2 * BLOCK);
    assert_eq!(start(&replog), Offset(256 * 4096 - 1000));
}

#[test]
fn what_a_writer_brings_after_the_last_reader_has_gone_is_not_kept() {
    let replog = Arc::new(ReplicationLog::default());
    let position = replog.read_from(Offset(0)).unwrap();
    replog.append_raw(b"read");
    // At this point a writer has seen that the log is on.
    replog.forget(&position);
    let (done, is_done) = std::sync::mpsc::channel();
    let writer = Arc::clone(&replog);
    std::thread::spawn(move || done.send(writer.append_raw(b"late")).unwrap());
    assert_eq!(is_done.recv_timeout(std::time::Duration::from_secs(30)), Ok(Offset(8)));
    let position = replog.read_from(Offset(8)).unwrap();
    replog.append_raw(b"next");
    assert_eq!(read_all(&replog, &position), b"next");
}

#[test]
fn a_reader_that_was_forgotten_gets_nothing_rather_than_later_bytes() {
    let replog = ReplicationLog::default();
    replog.set_backlog(1000);
    let position = replog.read_from(Offset(0)).unwrap();
    replog.forget(&position);
    replog.append_raw(&vec![1; 10 * BLOCK]);
    assert!(replog.stretch(&position, 100).is_empty());
    replog.restart_at(Offset(5));
    position.set(Offset(10 * BLOCK as u64));
    assert!(replog.stretch(&position, 100).is_empty());
}

#[test]
fn another_history_starts_with_nothing_to_read() {
    let replog = ReplicationLog::default();
    replog.set_backlog(1000);
    replog.append_raw(b"old");
    replog.restart_at(Offset(5000));
    assert_eq!(replog.backlog(), Some(Offset(5000)..Offset(5000)));
    assert!(replog.read_from(Offset(4999)).is_none());
    let position = replog.read_from(Offset(5000)).unwrap();
    replog.append_raw(b"new");
    assert_eq!(read_all(&replog, &position), b"new");
}

#[test]
fn what_was_before_can_be_read_by_those_who_lack_it() {
    let replog = ReplicationLog::default();
    let pieces = [b"the last ".to_vec(), b"of it".to_vec()].into_iter();
    let past = crate::Past { pieces, bytes: 14, exact: 12, databases: vec![(Offset(987), Db(2))] };
    replog.open_behind(Offset(1000), Db(3), past, 1 << 20);
    assert_eq!(replog.backlog(), Some(Offset(988)..Offset(1000)));
    let after = |from| replog.after(Offset(from)).map(|(db, stretch)| (db.0, stretch.len()));
    assert_eq!([986, 987, 1000, 1001].map(after), [None, Some((2, 13)), Some((3, 0)), None]);
    let position = replog.read_from(Offset(990)).unwrap();
    replog.append_raw(b"!");
    assert_eq!(read_all(&replog, &position), b"last of it!");
}

#[test]
fn what_changes_no_data_can_be_left_out() {
    let replog = ReplicationLog::default();
    let position = replog.read_from(Offset(0)).unwrap();
    replog.append_aside(b"before anybody asks");
    position.set(replog.end());
    replog.keep_notes(true);
    let begin = replog.end();
    replog.append_raw(b"aa");
    replog.append_aside(b"-");
    replog.append_aside(b"--");
    replog.append_raw(&vec![b'b'; BLOCK]);
    replog.append_aside(b"----");
    let stretch = replog.stretch(&position, usize::MAX);
    let end = stretch.end();
    assert_eq!(replog.take_asides(begin.advance(3)), [begin.advance(2)..begin.advance(3)]);
    let rest = replog.take_asides(end);
    assert_eq!(rest, [begin.advance(3)..begin.advance(5), begin.advance(5 + BLOCK)..end]);
    let kept = stretch.slices_between(rest[0].end..rest[1].start).flatten();
    assert!(kept.copied().eq(std::iter::repeat_n(b'b', BLOCK)));
    replog.append_aside(b"gone");
    replog.restart_at(Offset(7));
    assert_eq!(replog.take_asides(Offset(1 << 40)), []);
}

#[test]
fn the_last_write_ends_before_all_that_changes_no_data() {
    let replog = ReplicationLog::default();
    replog.set_backlog(1000);
    assert_eq!(replog.written(), Offset(0));
    replog.append_aside(b"-");
    assert_eq!(replog.written(), Offset(0));
    replog.append_raw(b"a");
    assert_eq!(replog.written(), Offset(2));
    replog.append_aside(b"--");
    replog.append_aside(b"-");
    assert_eq!((replog.written(), replog.end()), (Offset(2), Offset(5)));
    replog.append_raw(b"b");
    assert_eq!(replog.written(), Offset(6));
    replog.append_aside(b"-");
    replog.restart_at(Offset(7));
    assert_eq!(replog.written(), Offset(7));
}

#[test]
fn it_is_known_where_selects_are() {
    let replog = ReplicationLog::default();
    replog.set_backlog(1 << 20);
    replog.append(Db(1), b"before anybody asks");
    replog.keep_notes(true);
    replog.append(Db(1), b"the same database");
    let first = replog.end().advance(WORD);
    replog.append(Db(2), b"!");
    let from = replog.append_raw(b"raw");
    replog.append_selecting(b"*2\r\n$6\r\nSELECT-SET-*2\r\n$6\r\nSELECT-SET", &[0, 19], Db(0));
    assert_eq!(replog.take_selects(from.advance(19)), [first, from.advance(8)]);
    assert_eq!(replog.take_selects(replog.end()), [from.advance(27)]);
    replog.append(Db(3), b"gone");
    replog.restart_at(Offset(7));
    assert_eq!(replog.take_selects(Offset(1 << 40)), []);
}

#[test]
fn a_stretch_stays_readable_while_the_log_moves_on() {
    let replog = ReplicationLog::default();
    let position = replog.read_from(Offset(0)).unwrap();
    replog.append_raw(&[1; 100]);
    let stretch = replog.stretch(&position, 60);
    assert_eq!((stretch.len(), stretch.is_empty()), (60, false));
    position.set(Offset(100));
    replog.append_raw(&vec![2; 10 * BLOCK]);
    assert_eq!(stretch.io_slices().iter().map(|slice| slice.len()).sum::<usize>(), 60);
}

#[test]
fn buffered_writes_keep_the_order_of_each_slot_and_each_thread_and_their_databases() {
    const SELECT: &str = "*2\r\n$6\r\nSELECT\r\n$1\r\n";
    let replog = ReplicationLog::default();
    let position = replog.read_from(Offset(0)).unwrap();
    let write = |thread, slot, db, text: &str| {
        replog.append_buffered(thread, Slot::new(slot).unwrap(), Db(db), text.as_bytes()).is_none()
    };
    // Another database, a slot of another buffer, and a long request each end the buffering.
    let long = "g".repeat(20_000);
    let were_buffered = [
        (1, 7, 0, "a"),
        (1, 8, 0, "b"),
        (1, 7, 1, "c"),
        (1, 7, 1, "d"),
        (0, 7, 1, "e"),
        (0, 7, 1, "f"),
        (0, 9, 1, &long),
    ]
    .map(|(thread, slot, db, text)| write(thread, slot, db, text));
    assert_eq!(were_buffered, [true, true, false, true, false, true, false]);
    assert!(write(65, 9, 1, "h"));
    let expected = format!("{SELECT}0\r\nab{SELECT}1\r\ncdef{long}h");
    assert_eq!(replog.end(), Offset(expected.len() as u64));
    assert_eq!(read_all(&replog, &position), expected.as_bytes());
}

#[test]
fn large_writes_are_read_like_small_ones_from_any_offset() {
    let select = |db: u16| format!("*2\r\n$6\r\nSELECT\r\n$1\r\n{db}\r\n").into_bytes();
    for len in [LARGE / 2, LARGE - 1, LARGE, LARGE + BLOCK + 1] {
        let bytes = Vec::from_iter((0..len).map(|index| (index % 251) as u8));
        let bytes = bytes.as_slice();
        let replog = ReplicationLog::default();
        let position = replog.read_from(Offset(0)).unwrap();
        replog.append(Db(0), bytes);
        replog.append_behind(Head::Data(b"H"), &[], [(Db(1), bytes), (Db(1), bytes), (Db(2), b"S")].into_iter());
        let written = replog.append_raw(bytes);
        replog.append_aside(bytes);
        let transaction = [b"H*1\r\n$5\r\nMULTI\r\n", bytes, bytes, &select(2), b"S*1\r\n$4\r\nEXEC\r\n"].concat();
        let expected = [&select(0), bytes, &select(1), &transaction, bytes, bytes].concat();
        assert_eq!(replog.written(), written);
        assert_eq!(replog.excess_bytes(0), replog.heap_bytes() as u64);
        for from in (0..expected.len()).step_by(len / 3) {
            position.set(Offset(from as u64));
            let read = Vec::from_iter(replog.stretch(&position, usize::MAX).slices()).concat();
            assert!(read == expected[from..], "{len} bytes, from {from}");
        }
    }
}

#[test]
fn the_newest_receipts_outlast_the_backlog_whichever_way_they_came() {
    let copy_receipt: CopyReceipt = |bytes, start, out| {
        if bytes.starts_with(b"R") {
            out.extend_from_slice(format!("{:99};", start.0).as_bytes());
        }
    };
    let replog = ReplicationLog::durable(|_| None, copy_receipt);
    let copies_after = |from: Offset| {
        let copies = String::from_utf8(replog.receipt_copies_after(from)?).unwrap();
        Some(copies.replace(' ', ""))
    };
    replog.open(Offset(100), 1);
    replog.append_raw(b"R");
    replog.append_aside(b"R");
    replog.append_head(Head::Messages { record: &Head::Data(b"M"), receipt: &Head::Aside(b"R") });
    replog.append_behind(Head::Data(b"R"), &[], [(Db(0), &vec![b'x'; LARGE][..])].into_iter());
    assert!(replog.after(Offset(100)).is_none());
    assert_eq!(copies_after(Offset(100)).unwrap(), "100;101;103;127;");
    assert_eq!(copies_after(Offset(99)), None);

    let ends = Vec::from_iter((0..30_000).map(|_| replog.append_raw(b"R")));
    assert_eq!(copies_after(Offset(100)), None);
    assert!(copies_after(ends[15_000]).unwrap().contains(&format!(";{};", ends[15_000].0)));
    assert!(replog.heap_bytes() < 3 << 20);

    let past = Past { pieces: [b"RR".to_vec()].into_iter(), bytes: 2, exact: 2, databases: Vec::new() };
    replog.open_behind(Offset(50), Db(0), past, 1);
    assert_eq!(copies_after(Offset(48)), None);
    assert_eq!(copies_after(Offset(50)).unwrap(), "");
}
