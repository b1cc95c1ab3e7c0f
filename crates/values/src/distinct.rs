//! Finds repeated members or fields in a collection from a file or a client.

use foldhash::{HashSet, HashSetExt as _};
use smallvec::SmallVec;

use crate::listpack::{Corrupt, Item};

/// Up to this many names are compared with each other, which saves the allocation of a table.
const FEW: usize = 12;

/// Checks that no two of `len` names have the same text.
pub(crate) fn check<'a>(names: impl Iterator<Item = Item<'a>>, len: usize) -> Result<(), Corrupt> {
    let mut names = names.map(Item::canonical);
    let repeated = if len <= FEW {
        let names: SmallVec<[Item<'a>; FEW]> = names.collect();
        (1..names.len()).find(|&index| names[..index].contains(&names[index]))
    } else {
        let mut seen = HashSet::with_capacity(len);
        names.position(|name| !seen.insert(name))
    };
    repeated.map_or(Ok(()), |at| Err(Corrupt { at }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_and_its_text_are_the_same_name() {
        for len in 2..2 * FEW {
            let with = |last| check((1..len as i64).map(Item::Int).chain([Item::Bytes(last)]), len);
            assert_eq!((with(b"01"), with(b"1")), (Ok(()), Err(Corrupt { at: len - 1 })));
        }
    }
}
