//! Reads where the append-only file of a stopped server ends, so that the order of copies can compare it with another.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;

use quorate_formats::aof::{Annotation, Item, Manifest, Part, Reader, Verifier};
use quorate_formats::rdb;
use quorate_stdx::{CopyEnd, Holding, Lineage, Offset, TermRecord, file};

/// The default is for files that state no position.
#[derive(Default)]
pub(super) struct LogEnd {
    offset: Option<Offset>,
    lineage: Option<Lineage>,
}

impl LogEnd {
    pub(super) fn read(manifest_path: &Path) -> Option<LogEnd> {
        let manifest = Manifest::parse(&file::read_text(manifest_path).ok()?).ok()?;
        let open = |part: &Part| File::open(manifest_path.with_file_name(&*String::from_utf8_lossy(&part.name))).ok();
        let mut end = manifest.base.as_ref().and_then(open).and_then(LogEnd::of_snapshot).unwrap_or_default();
        let mut verifier = end.offset.map(Verifier::new).unwrap_or_default();
        for part in &manifest.increments {
            end.follow_increment(open(part)?, &mut verifier);
        }
        Some(end)
    }

    pub(super) fn offset(&self) -> CopyEnd {
        self.offset.unwrap_or_default().into()
    }

    pub(super) fn holding(&self) -> Holding<'_> {
        let holding = Holding::of(self.lineage.as_ref());
        match self.lineage.as_ref().and_then(Lineage::term_record) {
            Some(record) => holding.written_in(record.term, self.offset()),
            None => holding,
        }
    }

    fn of_snapshot(file: File) -> Option<LogEnd> {
        let mut reader = rdb::Reader::new(BufReader::new(file), rdb::ReadOptions::default()).ok()?;
        let mut end = LogEnd::default();
        while let Ok(rdb::Item::Aux { key, value }) = reader.next() {
            match &*String::from_utf8_lossy(&key) {
                "repl-offset" => end.offset = String::from_utf8_lossy(&value).parse().ok().map(Offset),
                rdb::LINEAGE => end.lineage = Lineage::parse(&value),
                rdb::TERM => end.record_term(TermRecord::parse(&value)?),
                _ => {}
            }
        }
        Some(end)
    }

    fn follow_increment(&mut self, file: File, verifier: &mut Verifier) {
        let mut reader = Reader::new(BufReader::new(file), 0);
        while let Ok(Some(item)) = reader.next() {
            verifier.add(item);
            self.offset = verifier.offset();
            match item {
                Item::Annotation(Annotation::Position(..)) => self.lineage = reader.take_lineage(),
                Item::Annotation(Annotation::Term(record)) => self.record_term(record),
                Item::Request(request) if !request.is("select") => {
                    if let (Some(lineage), Some(offset)) = (&mut self.lineage, self.offset) {
                        lineage.advance(offset, offset);
                    }
                }
                Item::Request(_) | Item::Annotation(_) => {}
            }
        }
    }

    fn record_term(&mut self, record: TermRecord) {
        if let Some(lineage) = &mut self.lineage {
            lineage.record_term(record);
        }
    }
}
