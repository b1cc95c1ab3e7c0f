//! Finds repeated members or fields in a collection from a file or a client.

use smallvec::SmallVec;

use crate::dict::hash_bytes;
use crate::listpack::{Corrupt, Item};

/// Up to this many names are compared with each other, which saves their hashes.
const FEW: usize = 12;

/// Checks that no two of `len` names have the same text.
pub(crate) fn check<'a>(names: impl Iterator<Item = Item<'a>>, len: usize) -> Result<(), Corrupt> {
    let mut names = names.map(Item::canonical);
    let repeated = if len <= FEW {
        let names: SmallVec<Item<'a>, FEW> = names.collect();
        (1..names.len()).find(|&index| names[..index].contains(&names[index]))
    } else {
        let mut seen = Vec::with_capacity(len);
        // Open addressing. A cell has the number of a name, counted from 1. So many are empty that few names are compared.
        let mut cells: SmallVec<u32, 512> = smallvec::from_elem(0, (3 * len).next_power_of_two());
        let mask = cells.len() - 1;
        let cells = &mut cells[..];
        names.position(|name| {
            let mut at = match name {
                Item::Int(number) => hash_bytes(&number.to_le_bytes()),
                Item::Bytes(bytes) => hash_bytes(bytes),
            } as usize;
            while let Some(index) = cells[at & mask].checked_sub(1) {
                if seen[index as usize] == name {
                    return true;
                }
                at = at.wrapping_add(1);
            }
            seen.push(name);
            cells[at & mask] = seen.len() as u32;
            false
        })
    };
    repeated.map_or(Ok(()), |at| Err(Corrupt { at }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_and_its_text_are_the_same_name() {
        for len in 2..300 {
            let with = |last| check((1..len as i64).map(Item::Int).chain([Item::Bytes(last)]), len);
            assert_eq!((with(b"01"), with(b"1")), (Ok(()), Err(Corrupt { at: len - 1 })));
        }
    }
}
