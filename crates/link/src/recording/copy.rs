//! Turns the keys of a snapshot into writes, and back.
//!
//! A key begins with one SET or RESTORE. Ordinary commands add the further pieces of a large value, so neither this process nor a
//! target needs a copy of the whole. Its expiry comes last.

use std::io::BufRead;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context as _, Result, bail, ensure};
use quorate_formats::dump;
use quorate_formats::rdb::{self, Item};
use quorate_journal::{Batch, Op};
use quorate_resp::Requests;
use quorate_stdx::UnixMs;
use quorate_values::{Limits, Stream, StreamId, Value, ValueRef, write_double_17g};

use super::decoder::{MAX_COMMAND_BYTES, write};
use super::waiting_pieces::WaitingPieces;
use crate::timing::LastingError;

/// The size of a piece. The smallest `proto-max-bulk-len` is 1 MiB.
pub(super) const PIECE_BYTES: usize = 256 << 10;

/// Whether a write of a copy is the first one of its key.
pub(crate) fn begins_key(request: &[u8]) -> bool {
    Requests::new(request).read().is_some_and(|request| matches!(request.words[..], [b"SET" | b"RESTORE", ..]))
}

/// Another attempt helps only if the connection was at fault.
pub(super) fn snapshot_error(error: rdb::Error) -> anyhow::Error {
    match error {
        rdb::Error::Io { .. } | rdb::Error::Truncated { .. } => error.into(),
        _ => LastingError(error.to_string()).into(),
    }
}

/// Gives its writes to `pass_on`, a batch at a time.
pub(super) struct Copier<'d, F> {
    pass_on: F,
    /// The place for the entries of a large stream, until its end is read.
    directory: &'d Path,
    db: u16,
    writes: Vec<Op>,
    pending_bytes: usize,
    /// The key whose pieces are being read, with its expiry.
    unfinished: Option<(Vec<u8>, Option<String>)>,
    /// The pieces so far, if that key is a stream.
    waiting: Option<WaitingPieces>,
}

impl<'d, F: FnMut(Vec<Op>) -> Result<()>> Copier<'d, F> {
    pub(super) fn new(directory: &'d Path, pass_on: F) -> Copier<'d, F> {
        Copier { pass_on, directory, db: 0, writes: Vec::new(), pending_bytes: 0, unfinished: None, waiting: None }
    }

    /// Call [`Copier::add_pieces`] next.
    pub(super) fn add(&mut self, item: Item<'_>) -> Result<()> {
        match item {
            Item::SelectDb(number) => self.db = u16::try_from(number).context("it has more than 65,536 databases")?,
            Item::Entry(entry) => self.add_entry(&entry)?,
            _ => {}
        }
        Ok(())
    }

    /// Reads the rest of the last key.
    pub(super) fn add_pieces(&mut self, reader: &mut rdb::Reader<impl BufRead>) -> Result<()> {
        let Some((key, expiry)) = self.unfinished.take() else { return Ok(()) };
        while let Some(piece) = reader.next_piece().map_err(snapshot_error)? {
            match piece {
                Value::Stream(stream) if stream.is_empty() => self.add_stream(&key, *stream)?,
                Value::Stream(_) => self.let_wait(&piece)?,
                _ => self.add_piece(&key, &piece)?,
            }
        }
        self.add_expiry(&key, expiry)
    }

    pub(super) fn finish(mut self) -> Result<()> {
        (self.pass_on)(self.writes)
    }

    fn add_entry(&mut self, entry: &rdb::Entry<'_>) -> Result<()> {
        let key = entry.key;
        let mut expiry = entry.expire_at.map(|at| at.0.max(1).to_string());
        if let ValueRef::Str(text) = entry.value.as_ref() {
            return self.add_string(key, &text.to_cow(), expiry);
        }
        if entry.has_more_pieces {
            self.unfinished = Some((key.to_vec(), expiry.take()));
            if let Value::Stream(_) = entry.value {
                return self.let_wait(&entry.value);
            }
        }
        self.add_restore(key, entry.value.as_ref(), expiry)
    }

    fn let_wait(&mut self, piece: &Value) -> Result<()> {
        let waiting = match &mut self.waiting {
            Some(waiting) => waiting,
            None => self.waiting.insert(WaitingPieces::create(self.directory)?),
        };
        waiting.push(piece)
    }

    /// Only RESTORE gives a stream its exact groups, so that comes first. But a snapshot has them behind the entries.
    fn add_stream(&mut self, key: &[u8], mut state: Stream) -> Result<()> {
        let last_id = std::mem::take(&mut state.last_id).text();
        let added = state.entries_added().to_string();
        let deleted = state.max_deleted_id().text();
        state.set_first_id(StreamId::MIN);
        state.set_max_deleted_id(StreamId::MIN);
        state.set_entries_added(0);
        self.add_restore(key, ValueRef::Stream(&state), None)?;
        let mut waiting = self.waiting.take().expect("the first piece of a stream has entries");
        while let Some(piece) = waiting.pop()? {
            let Value::Stream(piece) = piece else { bail!("the pieces of a stream have changed on the disk") };
            for entry in piece.range(StreamId::MIN, StreamId::MAX) {
                let id = entry.id.text();
                let fields = Vec::from_iter(entry.fields().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]));
                self.push(&Vec::from_iter([b"XADD", key, &id].into_iter().chain(fields.iter().map(Vec::as_slice))))?;
            }
        }
        self.push(&[b"XSETID", key, &last_id, b"ENTRIESADDED", added.as_bytes(), b"MAXDELETEDID", &deleted])
    }

    fn add_restore(&mut self, key: &[u8], value: ValueRef<'_>, expiry: Option<String>) -> Result<()> {
        let mut payload = Vec::new();
        let options = rdb::WriteOptions { version: rdb::Version::Eleven, compress: false, checksum: true };
        dump::encode(&mut payload, value, &options);
        self.push(&[b"RESTORE", key, expiry.as_deref().unwrap_or("0").as_bytes(), &payload, b"REPLACE", b"ABSTTL"])
    }

    fn add_string(&mut self, key: &[u8], text: &[u8], expiry: Option<String>) -> Result<()> {
        if text.len() <= PIECE_BYTES {
            return match expiry {
                None => self.push(&[b"SET", key, text]),
                Some(at) => self.push(&[b"SET", key, text, b"PXAT", at.as_bytes()]),
            };
        }
        // The last piece comes second, so that the target makes room for the whole string once.
        self.push(&[b"SET", key, b""])?;
        for (index, piece) in text.chunks(PIECE_BYTES).enumerate().rev() {
            self.push(&[b"SETRANGE", key, (index * PIECE_BYTES).to_string().as_bytes(), piece])?;
        }
        self.add_expiry(key, expiry)
    }

    fn add_piece(&mut self, key: &[u8], piece: &Value) -> Result<()> {
        let mut arguments: Vec<Vec<u8>> = Vec::new();
        let name: &[u8] = match piece.as_ref() {
            ValueRef::List(list) => {
                arguments.extend(list.iter().map(|element| element.to_vec()));
                b"RPUSH"
            }
            ValueRef::Set(set) => {
                arguments.extend(set.iter().map(|member| member.to_vec()));
                b"SADD"
            }
            ValueRef::ZSet(zset) => {
                for (member, score) in zset.iter() {
                    let mut digits = Vec::new();
                    write_double_17g(&mut digits, score);
                    arguments.extend([digits, member.to_vec()]);
                }
                b"ZADD"
            }
            ValueRef::Hash(hash) => {
                arguments.extend(hash.iter_all().flat_map(|(field, value)| [field.to_vec(), value.to_vec()]));
                b"HSET"
            }
            ValueRef::Str(_) | ValueRef::Stream(_) => unreachable!("strings and streams have functions of their own"),
        };
        self.push(&Vec::from_iter([name, key].into_iter().chain(arguments.iter().map(Vec::as_slice))))?;
        if let ValueRef::Hash(hash) = piece.as_ref()
            && hash.expiring() > 0
        {
            for field in arguments.iter().step_by(2) {
                let Some(at) = hash.expiry(field) else { continue };
                self.push(&[b"HPEXPIREAT", key, at.0.to_string().as_bytes(), b"FIELDS", b"1", field])?;
            }
        }
        Ok(())
    }

    fn add_expiry(&mut self, key: &[u8], expiry: Option<String>) -> Result<()> {
        expiry.map_or(Ok(()), |at| self.push(&[b"PEXPIREAT", key, at.as_bytes()]))
    }

    fn push(&mut self, words: &[&[u8]]) -> Result<()> {
        let (op, length) = write(self.db, words);
        ensure!(
            length <= MAX_COMMAND_BYTES,
            LastingError(format!("the key {} has more than 1 GiB. Divide it", words[1].escape_ascii()))
        );
        self.writes.push(op);
        self.pending_bytes += length;
        if self.pending_bytes >= Batch::USUAL_BYTES {
            self.pending_bytes = 0;
            (self.pass_on)(std::mem::take(&mut self.writes))?;
        }
        Ok(())
    }
}

/// A key of a copy, put together from its writes.
pub(crate) struct CopiedKey {
    pub(crate) name: Vec<u8>,
    pub(crate) value: Value,
    pub(crate) expiry: Option<UnixMs>,
}

impl CopiedKey {
    /// `None` unless this is the first write of a key.
    pub(crate) fn begin(words: &[&[u8]]) -> Result<Option<CopiedKey>> {
        let expiry_of = |word: &[u8]| number(word).ok().filter(|at| *at > 0).map(UnixMs);
        Ok(match words {
            [b"SET", key, text, rest @ ..] => Some(CopiedKey {
                name: key.to_vec(),
                value: Value::Str(text.to_vec()),
                expiry: rest.last().and_then(|at| expiry_of(at)),
            }),
            [b"RESTORE", key, at, payload, ..] => {
                let options = rdb::ReadOptions { sanitize: rdb::Sanitize::No, ..Default::default() };
                Some(CopiedKey { name: key.to_vec(), value: dump::decode(payload, &options)?, expiry: expiry_of(at) })
            }
            _ => None,
        })
    }

    /// Applies one of the key's further writes.
    pub(crate) fn add(&mut self, words: &[&[u8]]) -> Result<()> {
        let limits = &Limits::default();
        match (&mut self.value, words) {
            (_, [b"PEXPIREAT", _, at]) => self.expiry = Some(UnixMs(number(at)?)),
            (Value::Str(text), [b"SETRANGE", _, start, piece]) => {
                let start: usize = number(start)?;
                ensure!(start <= MAX_COMMAND_BYTES, "a copy has a string of more than 1 GiB");
                let end = start + piece.len();
                text.resize(text.len().max(end), 0);
                text[start..end].copy_from_slice(piece);
            }
            (Value::List(list), [b"RPUSH", _, elements @ ..]) => {
                for element in elements {
                    list.push_back(element, limits);
                }
            }
            (Value::Set(set), [b"SADD", _, members @ ..]) => {
                for member in members {
                    set.insert(member, limits);
                }
            }
            (Value::ZSet(zset), [b"ZADD", _, pairs @ ..]) => {
                for [score, member] in pairs.as_chunks().0 {
                    zset.insert(member, number(score)?, limits);
                }
            }
            (Value::Hash(hash), [b"HSET", _, pairs @ ..]) => {
                for [field, value] in pairs.as_chunks().0 {
                    hash.insert(field, value, limits);
                }
            }
            (Value::Hash(hash), [b"HPEXPIREAT", _, at, _, _, field]) => {
                hash.set_expiry(field, Some(UnixMs(number(at)?)))
            }
            (Value::Stream(stream), [b"XADD", _, id, pairs @ ..]) => {
                let id = stream_id(id)?;
                ensure!(
                    id > stream.last_id && pairs.len().is_multiple_of(2),
                    "a copy has an invalid entry of a stream"
                );
                stream.append(id, pairs, limits).ok().context("a copy has an entry of more than 1 GiB")?;
            }
            (Value::Stream(stream), [b"XSETID", _, last_id, _, added, _, deleted]) => {
                stream.last_id = stream_id(last_id)?;
                stream.set_entries_added(number(added)?);
                stream.set_max_deleted_id(stream_id(deleted)?);
            }
            _ => bail!("a copy has an unknown entry"),
        }
        Ok(())
    }
}

fn stream_id(word: &[u8]) -> Result<StreamId> {
    StreamId::parse(word, 0).context("a copy has an invalid ID")
}

fn number<T: FromStr>(word: &[u8]) -> Result<T> {
    String::from_utf8_lossy(word).parse().ok().context("a copy has an invalid number")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_value_begins_its_key_once_and_expires_behind_its_last_piece() {
        // A set `k` with an expiry and three members.
        let file = b"REDIS0011\xfc\x07\0\0\0\0\0\0\0\x02\x01k\x03\x01a\x01b\x01c";
        let mut reader = rdb::Reader::new(&file[..], Default::default()).unwrap().in_pieces(1);
        let mut writes = Vec::new();
        let mut copier = Copier::new(Path::new("unused"), |batch| {
            writes.extend(batch);
            Ok(())
        });
        copier.add(reader.next().unwrap()).unwrap();
        copier.add_pieces(&mut reader).unwrap();
        copier.finish().unwrap();
        assert!(matches!(&writes[0], Op::Write { request, .. } if begins_key(request)));
        let later = [[&b"SADD"[..], b"k", b"b"], [b"SADD", b"k", b"c"], [b"PEXPIREAT", b"k", b"7"]];
        assert_eq!(writes[1..], later.map(|words| write(0, &words).0));
    }

    #[test]
    fn a_large_stream_comes_back_with_its_ids_and_a_pending_entry_that_is_deleted() {
        use quorate_values::stream::{Group, Owner, Pending};
        let id = |ms| StreamId { ms, seq: 1 };
        let mut stream = Stream::new();
        for ms in 1..=1000 {
            stream.append(id(ms), &[b"field", b"value"], &Limits::default()).unwrap();
        }
        let mut group = Group::new(id(5), Some(5));
        let owner = Owner::Consumer(group.add_consumer(b"ada", 77));
        group.set_pending(id(3), Pending { delivered: 78, deliveries: 2, owner });
        stream.add_group(b"workers", group);
        stream.delete(id(3));
        stream.delete(id(1000));
        stream.set_max_deleted_id(id(1000));
        let preamble = rdb::Preamble {
            redis_version: "7.2.0",
            created: UnixMs(0),
            used_memory: 0,
            replication: None,
            aof_base: false,
        };
        let mut writer = rdb::Writer::new(Vec::new(), Default::default(), &preamble);
        writer.entry(b"k", ValueRef::Stream(&stream), Some(UnixMs(7)), None).unwrap();
        let file = writer.finish().unwrap();

        let directory = tempfile::tempdir().unwrap();
        let mut reader = rdb::Reader::new(&file[..], Default::default()).unwrap().in_pieces(1);
        let mut writes = Vec::new();
        let mut copier = Copier::new(directory.path(), |batch| {
            writes.extend(batch);
            Ok(())
        });
        loop {
            match reader.next().unwrap() {
                Item::End { .. } => break,
                item => copier.add(item).unwrap(),
            }
            copier.add_pieces(&mut reader).unwrap();
        }
        copier.finish().unwrap();
        assert_eq!(writes.len(), 998 + 3);
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);

        let mut copy = None;
        for op in &writes {
            let Op::Write { request, .. } = op else { panic!("{op:?}") };
            let mut requests = Requests::new(request);
            let words = requests.read().unwrap().words;
            match &mut copy {
                None => copy = CopiedKey::begin(&words).unwrap(),
                Some(key) => key.add(&words).unwrap(),
            }
        }
        let Some(CopiedKey { value: Value::Stream(copy), expiry: Some(UnixMs(7)), .. }) = copy else { panic!() };
        let shown = |stream: &Stream| {
            let ids = Vec::from_iter(stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id));
            let counters = (stream.first_id(), stream.last_id, stream.max_deleted_id(), stream.entries_added());
            format!("{ids:?} {counters:?} {:?}", stream.group(b"workers").unwrap().pending(id(3)))
        };
        assert_eq!(shown(&copy), shown(&stream));
    }
}
