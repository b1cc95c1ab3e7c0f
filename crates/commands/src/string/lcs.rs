//! LCS: the longest common subsequence of two strings, by dynamic programming.

use super::STRING;
use crate::Arity::AtLeast;
use crate::exec::as_str;
use crate::{Access, Args, CommandError, Exec, Flags, Keys, Outcome, Spec};

/// LCS key1 key2 [LEN] [IDX] [MINMATCHLEN len] [WITHMATCHLEN]
pub(crate) static LCS: Spec = Spec::of(STRING, "lcs", AtLeast(3), lcs)
    .on_keys(Flags::READONLY, &[(Keys::Span { first: 1, last: 2, step: 1 }, Access::READ)])
    .since("7.0.0")
    .complexity("O(N*M) for strings of N and M bytes")
    .summary("Finds the longest common subsequence of two strings.")
    .arguments(
        "key1=key#0 key2=key#0 len=token`LEN`? idx=token`IDX`? min-match-len=integer`MINMATCHLEN`? \
             withmatchlen=token`WITHMATCHLEN`?",
    );

#[derive(Default)]
struct Options {
    len: bool,
    idx: bool,
    min_match: usize,
    with_match_len: bool,
}

fn options(args: Args<'_>) -> Outcome<Options> {
    let mut options = Options::default();
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "LEN") {
            options.len = true;
        } else if args.is(at, "IDX") {
            options.idx = true;
        } else if args.is(at, "WITHMATCHLEN") {
            options.with_match_len = true;
        } else if args.is(at, "MINMATCHLEN") && at + 1 < args.len() {
            at += 1;
            options.min_match = usize::try_from(args.int(at)?).unwrap_or(0);
        } else {
            return Err(CommandError::Syntax);
        }
        at += 1;
    }
    if options.len && options.idx {
        return Err(CommandError::text("ERR If you want both the length and indexes, please just use IDX."));
    }
    Ok(options)
}

fn lcs(cx: &mut Exec<'_, '_>, args: Args<'_>) -> Outcome {
    let text = |cx: &mut Exec<'_, '_>, key: &[u8]| match as_str(cx.keys.read(cx.db, key)) {
        Ok(text) => Ok(text.map_or_else(Vec::new, |text| text.to_vec())),
        Err(_) => Err(CommandError::text("ERR The specified keys must contain string values")),
    };
    let a = text(cx, args.at(1))?;
    let b = text(cx, args.at(2))?;
    let options = options(args)?;
    let table = Table::of(&a, &b, cx.settings.max_string)
        .ok_or(CommandError::text("ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"))?;
    if options.len {
        cx.reply.count(table.len());
    } else if options.idx {
        answer_matches(cx, &table.matches(&a, &b), table.len(), &options);
    } else {
        let matches = table.matches(&a, &b);
        let common: Vec<u8> = matches.iter().rev().flat_map(|run| &a[run.a..run.a + run.len]).copied().collect();
        cx.reply.bulk(&common);
    }
    Ok(())
}

fn answer_matches(cx: &mut Exec<'_, '_>, matches: &[Match], len: usize, options: &Options) {
    cx.reply.map(2);
    cx.reply.bulk(b"matches");
    let shown = || matches.iter().filter(|run| run.len >= options.min_match);
    cx.reply.array(shown().count());
    for run in shown() {
        cx.reply.array(if options.with_match_len { 3 } else { 2 });
        for start in [run.a, run.b] {
            cx.reply.array(2);
            cx.reply.count(start);
            cx.reply.count(start + run.len - 1);
        }
        if options.with_match_len {
            cx.reply.count(run.len);
        }
    }
    cx.reply.bulk(b"len");
    cx.reply.count(len);
}

/// A run of bytes that both strings have: its start in `a` and in `b`, and its length.
struct Match {
    a: usize,
    b: usize,
    len: usize,
}

/// The lengths of the longest common subsequences of all `a[..i]` and `b[..j]`.
///
/// From one column to the next, a length grows by 1 or stays. So a row needs one bit for each column, and an addition computes 64
/// of them (Hyyrö, "Bit-parallel LCS-length computation revisited", 2004).
struct Table {
    /// Words in a row.
    width: usize,
    /// Bit `j` of row `i` is set if `b[j]` does not lengthen the subsequence. The spare bits of a row are set, too.
    stays: Vec<u64>,
}

impl Table {
    /// `None` if Redis' table, with 4 bytes for each length, would exceed `max_bytes`. That also limits the time.
    fn of(a: &[u8], b: &[u8], max_bytes: usize) -> Option<Table> {
        (a.len() + 1).checked_mul(b.len() + 1).filter(|&cells| cells <= max_bytes / size_of::<u32>())?;
        let width = b.len().div_ceil(64);
        let mut stays = vec![u64::MAX; (a.len() + 1) * width];
        let mut places = [const { None }; 256];
        for (i, &byte) in a.iter().enumerate() {
            let places = places[usize::from(byte)].get_or_insert_with(|| places_of(byte, b));
            let (above, row) = stays[i * width..].split_at_mut(width);
            let mut carry = false;
            for ((word, above), places) in row.iter_mut().zip(&*above).zip(&*places) {
                (*word, carry) = above.carrying_add(above & places, carry);
                *word |= above & !places;
            }
        }
        Some(Table { width, stays })
    }

    /// The length for both whole strings.
    fn len(&self) -> usize {
        self.stays.iter().rev().take(self.width).map(|word| word.count_zeros() as usize).sum()
    }

    /// Whether the subsequence of `a[..i]` and `b[..=j]` needs `b[j]`.
    fn needs(&self, i: usize, j: usize) -> bool {
        self.stays[i * self.width + j / 64] >> (j % 64) & 1 == 0
    }

    /// The runs of one longest subsequence, the last one first.
    fn matches(&self, a: &[u8], b: &[u8]) -> Vec<Match> {
        let mut i = a.len();
        let mut j = b.len();
        let mut matches: Vec<Match> = Vec::new();
        while i > 0 && j > 0 {
            if a[i - 1] == b[j - 1] {
                i -= 1;
                j -= 1;
                match matches.last_mut() {
                    Some(run) if run.a == i + 1 && run.b == j + 1 => {
                        *run = Match { a: i, b: j, len: run.len + 1 };
                    }
                    _ => matches.push(Match { a: i, b: j, len: 1 }),
                }
            } else if self.needs(i, j - 1) {
                i -= 1;
            } else {
                j -= 1;
            }
        }
        matches
    }
}

/// A bit for each byte of `text`, set if that is `byte`.
fn places_of(byte: u8, text: &[u8]) -> Vec<u64> {
    let word = |piece: &[u8]| piece.iter().rev().fold(0, |word, &other| word << 1 | u64::from(other == byte));
    text.chunks(64).map(word).collect()
}

#[cfg(test)]
mod tests {
    use quorate_stdx::Rng;

    use super::Table;
    use crate::testing::Bench;

    #[test]
    fn the_longest_common_subsequence_is_found() {
        Bench::new().script(
            "MSET a ohmytext b mynewtext => OK
             LCS a b => mytext
             LCS a b LEN => 6
             LCS a b IDX => [matches [[[4 7] [5 8]] [[2 3] [0 1]]] len 6]
             LCS a b IDX MINMATCHLEN 4 WITHMATCHLEN => [matches [[[4 7] [5 8] 4]] len 6]
             LCS a none IDX => [matches [] len 0]
             LCS a b LEN IDX => ERR If you want both the length and indexes, please just use IDX.
             LCS a b FOO => ERR syntax error
             HSET h f v => 1
             LCS a h => ERR The specified keys must contain string values",
        );
    }

    #[test]
    fn the_bits_agree_with_a_table_of_lengths() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let mut text = || Vec::from_iter((0..rng.below(200)).map(|_| rng.below(1 + round % 60) as u8));
            let a = text();
            let b = text();
            let table = Table::of(&a, &b, usize::MAX).unwrap();
            let mut above = vec![0; b.len() + 1];
            for (i, byte) in a.iter().enumerate() {
                let mut row = vec![0];
                for (j, other) in b.iter().enumerate() {
                    row.push(if byte == other { above[j] + 1 } else { above[j + 1].max(row[j]) });
                    assert_eq!(table.needs(i + 1, j), row[j + 1] > row[j], "round {round}");
                }
                above = row;
            }
            let matched: usize = table.matches(&a, &b).iter().map(|run| run.len).sum();
            assert_eq!([table.len(), matched], [above[b.len()]; 2], "round {round}");
        }
    }
}
