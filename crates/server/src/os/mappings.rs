//! Gives back the pages of the program that only its start has used.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;

/// Unmaps the unchanged pages of the program. The kernel maps those again that are still needed.
///
/// The start reads all relocations, and runs code all over the file, and each fault maps a whole neighbourhood. That is more
/// than the rest of an idle server. While these pages are mapped, they count as resident, and the kernel is slow to reclaim them.
pub fn shed_clean_pages() {
    let (Ok(smaps), Ok(program)) = (File::open("/proc/self/smaps"), std::env::current_exe()) else { return };
    for range in clean_ranges(BufReader::with_capacity(1024, smaps), &program.to_string_lossy()) {
        // SAFETY: the range is a read-only mapping of a file without pages of its own, so it has the same content afterwards.
        // Unlike that of a library, the program's mapping can't have changed since it was listed.
        unsafe { libc::madvise(std::ptr::without_provenance_mut(range.start), range.len(), libc::MADV_DONTNEED) };
    }
}

/// The read-only mappings of this file in which the process has changed no page, as the loader does when it relocates.
fn clean_ranges(smaps: impl BufRead, path: &str) -> Vec<Range<usize>> {
    let mut clean = Vec::new();
    let mut candidate = None;
    for line in smaps.lines().map_while(Result::ok) {
        match Vec::from_iter(line.split_ascii_whitespace())[..] {
            ["Anonymous:", size, _] => clean.extend(candidate.take().filter(|_| size == "0")),
            [range, "r--p" | "r-xp", ..] if line.ends_with(path) => candidate = parse_range(range),
            // Its data come last. To list the mappings behind them, the kernel would walk through the whole heap.
            [_, "rw-p", ..] if line.ends_with(path) => break,
            _ => {}
        }
    }
    clean
}

fn parse_range(text: &str) -> Option<Range<usize>> {
    let (start, end) = text.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_pages_of_the_program_are_given_back() {
        let mapping = |start: u8, rights: &str, path: &str, own: u8| {
            format!("{start}000-{start}800 {rights} 00000000 fe:00 7 {path}\nRss: 8 kB\nAnonymous: {own} kB\n")
        };
        let smaps = [
            mapping(1, "r--p", "/usr/bin/quorate", 0),
            mapping(2, "r-xp", "/usr/bin/quorate", 0),
            mapping(3, "r--p", "/usr/bin/quorate", 4),
            mapping(5, "r-xp", "", 0),
            mapping(6, "r-xp", "/usr/lib/libc.so.6", 0),
            mapping(7, "rw-p", "/usr/bin/quorate", 0),
            mapping(8, "r--p", "/usr/bin/quorate", 0),
        ];
        assert_eq!(clean_ranges(smaps.concat().as_bytes(), "/usr/bin/quorate"), [0x1000..0x1800, 0x2000..0x2800]);
    }
}
