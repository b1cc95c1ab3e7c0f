//! Sets: an intset or a listpack while small, a table above that. The rules are those of Redis 7.2.

use std::sync::Arc;

use quorate_stdx::Rng;
use smallvec::SmallVec;

use crate::dict::{Dict, Retired, hash_bytes};
use crate::intset::Intset;
use crate::listpack::{Corrupt, Item, Listpack};
use crate::number::parse_i64;
use crate::thin::ThinBytes;
use crate::{Limits, distinct};

pub struct Set(Form);

/// The form of a set in memory. Code that serialises the set reads it.
pub enum Form {
    Intset(Intset),
    Listpack(Listpack),
    /// Iterate over the set to read it.
    Table(Dict<ThinBytes>),
}

/// A table of `len` different members.
fn table_of<'a>(members: impl Iterator<Item = Item<'a>>, len: usize) -> Form {
    let mut table = Dict::with_capacity(len);
    for member in members {
        let mut text = itoa::Buffer::new();
        let member = member.text(&mut text);
        table.insert_new(hash_bytes(member), ThinBytes::new(member));
    }
    Form::Table(table)
}

impl Clone for Set {
    fn clone(&self) -> Set {
        Set(match &self.0 {
            Form::Intset(ints) => Form::Intset(ints.clone()),
            Form::Listpack(pack) => Form::Listpack(pack.clone()),
            Form::Table(table) => table_of(table.iter().map(Item::Bytes), table.len()),
        })
    }
}

impl Set {
    /// Moves about `budget` members of a large set to other memory, from `cursor` on. Returns the cursor to continue
    /// from, 0 at the end.
    pub fn relocate(&mut self, cursor: u64, budget: usize) -> u64 {
        match &mut self.0 {
            Form::Intset(_) | Form::Listpack(_) => 0,
            Form::Table(table) => table.renew(cursor, budget, |member| Some(ThinBytes::new(member))),
        }
    }

    /// Frees the set, and calls `pause` after every few hundred members.
    pub fn free_in_pieces(self, pause: impl FnMut()) {
        if let Form::Table(mut table) = self.0 {
            table.clear_in_pieces(pause);
        }
    }

    /// # Safety
    /// As [`Dict::share`]. The copy ends with [`Set::forget_members`].
    pub(crate) unsafe fn share(&self) -> Option<(Set, Arc<Retired>)> {
        let Form::Table(table) = &self.0 else { return None };
        // SAFETY: a set changes no member, and frees them by the rules. The caller vouches for the rest.
        let (table, retired) = unsafe { table.share() }?;
        Some((Set(Form::Table(table)), retired))
    }

    pub(crate) fn forget_members(&mut self) {
        if let Form::Table(table) = &mut self.0 {
            table.forget_items();
        }
    }

    /// Prefetches the memory that a command will probably read first.
    #[inline]
    pub fn prefetch(&self) {
        match &self.0 {
            Form::Intset(ints) => ints.prefetch(),
            Form::Listpack(pack) => pack.prefetch(),
            Form::Table(_) => {}
        }
    }

    /// An empty set in the form that suits its first member.
    pub fn for_member(member: &[u8], limits: &Limits) -> Set {
        if parse_i64(member).is_some() && limits.set_max_intset_entries > 0 {
            Set(Form::Intset(Intset::new()))
        } else if limits.set_max_listpack_entries > 0 && member.len() <= limits.set_max_listpack_value {
            Set(Form::Listpack(Listpack::new()))
        } else {
            Set(Form::Table(Dict::new()))
        }
    }

    /// Takes over an intset. It becomes a table if it has too many members.
    pub fn from_intset(ints: Intset, limits: &Limits) -> Set {
        let mut set = Set(Form::Intset(ints));
        if set.len() > limits.set_max_intset_entries {
            set.become_table();
        }
        set
    }

    /// Takes over a listpack of members. A member that comes twice is an error.
    pub fn from_listpack(pack: Listpack, limits: &Limits) -> Result<Set, Corrupt> {
        distinct::check(pack.iter(), pack.len())?;
        let fits = pack.len() <= limits.set_max_listpack_entries
            && pack.iter().all(|member| member.is_within(limits.set_max_listpack_value));
        let mut set = Set(Form::Listpack(pack));
        if !fits {
            set.become_table();
        }
        Ok(set)
    }

    /// A set of these members. A member that comes twice is an error.
    pub fn from_members<M: AsRef<[u8]>>(members: impl IntoIterator<Item = M>, limits: &Limits) -> Result<Set, Corrupt> {
        let texts: SmallVec<M, 16> = members.into_iter().collect();
        let members: SmallVec<Item<'_>, 16> = texts.iter().map(|text| Item::Bytes(text.as_ref())).collect();
        distinct::check(members.iter().copied(), members.len())?;
        Ok(Set::from_distinct(&members, limits))
    }

    /// A set of members that are all different.
    pub fn from_distinct(members: &[Item<'_>], limits: &Limits) -> Set {
        let are_ints = limits.set_max_intset_entries > 0 && members.iter().all(|member| member.as_int().is_some());
        if are_ints && members.len() <= limits.set_max_intset_entries {
            let numbers = members.iter().filter_map(|member| member.as_int());
            return Set(Form::Intset(Intset::from_distinct(numbers.collect())));
        }
        let is_short = |member: &Item<'_>| member.is_within(limits.set_max_listpack_value);
        if !are_ints && members.len() <= limits.set_max_listpack_entries && members.iter().all(is_short) {
            let bytes = members.iter().map(|member| member.len_max()).sum();
            if Listpack::new().has_room_for(bytes) {
                return Set(Form::Listpack(Listpack::of(members)));
            }
        }
        Set(table_of(members.iter().copied(), members.len()))
    }

    /// An empty set in the form of a table, with room for `members` members.
    pub fn large(members: usize) -> Set {
        Set(Form::Table(Dict::with_capacity(members)))
    }

    pub fn len(&self) -> usize {
        match &self.0 {
            Form::Intset(ints) => ints.len(),
            Form::Listpack(pack) => pack.len(),
            Form::Table(table) => table.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The name in the reply of OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match &self.0 {
            Form::Intset(_) => "intset",
            Form::Listpack(_) => "listpack",
            Form::Table(_) => "hashtable",
        }
    }

    pub fn view(&self) -> &Form {
        &self.0
    }

    pub fn contains(&self, member: &[u8]) -> bool {
        match &self.0 {
            Form::Intset(ints) => parse_i64(member).is_some_and(|value| ints.contains(value)),
            Form::Listpack(pack) => pack.find(pack.first(), member, 1).is_some(),
            Form::Table(table) => table.contains(hash_bytes(member), member),
        }
    }

    /// As [`Set::contains`], for a member of another set.
    #[inline]
    pub fn has(&self, member: Item<'_>) -> bool {
        match (&self.0, member) {
            (Form::Intset(ints), Item::Int(value)) => ints.contains(value),
            _ => self.contains(member.text(&mut itoa::Buffer::new())),
        }
    }

    /// Adds `member`, and returns whether it is new.
    pub fn insert(&mut self, member: &[u8], limits: &Limits) -> bool {
        loop {
            match &mut self.0 {
                Form::Intset(ints) => match parse_i64(member) {
                    Some(value) if ints.contains(value) => return false,
                    Some(value) if ints.len() < limits.set_max_intset_entries => return ints.insert(value),
                    number => self.leave_intset(member, limits, number.is_none()),
                },
                Form::Listpack(pack) => {
                    if pack.find(pack.first(), member, 1).is_some() {
                        return false;
                    }
                    let fits = pack.len() < limits.set_max_listpack_entries
                        && member.len() <= limits.set_max_listpack_value
                        && pack.has_room_for(member.len() + 12);
                    if fits {
                        pack.push_back(member);
                        return true;
                    }
                    self.become_table();
                }
                Form::Table(table) => {
                    let hash = hash_bytes(member);
                    if table.contains(hash, member) {
                        return false;
                    }
                    table.insert_new(hash, ThinBytes::new(member));
                    return true;
                }
            }
        }
    }

    /// Removes `member`, and returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        match &mut self.0 {
            Form::Intset(ints) => parse_i64(member).is_some_and(|value| ints.remove(value)),
            Form::Listpack(pack) => pack.find(pack.first(), member, 1).is_some_and(|at| pack.delete_from(at, 1) == 1),
            Form::Table(table) => table.delete(hash_bytes(member), member),
        }
    }

    /// Converts an intset that can't take `member`: to a listpack if that can take it, otherwise to a table.
    #[cold]
    fn leave_intset(&mut self, member: &[u8], limits: &Limits, may_pack: bool) {
        let Form::Intset(ints) = &self.0 else { return };
        let longest = ints.get(0).into_iter().chain(ints.len().checked_sub(1).and_then(|last| ints.get(last)));
        let longest = longest.map(|value| Item::Int(value).text_len()).max().unwrap_or(0);
        let fits = may_pack
            && ints.len() < limits.set_max_listpack_entries
            && member.len().max(longest) <= limits.set_max_listpack_value;
        if fits {
            let mut pack = Listpack::new();
            for value in ints.iter() {
                pack.push_back(Item::Int(value));
            }
            self.0 = Form::Listpack(pack);
        } else {
            self.become_table();
        }
    }

    #[cold]
    fn become_table(&mut self) {
        self.0 = table_of(self.iter(), self.len());
    }

    pub fn iter(&self) -> impl Iterator<Item = Item<'_>> {
        let (ints, pack, table) = match &self.0 {
            Form::Intset(ints) => (Some(ints), None, None),
            Form::Listpack(pack) => (None, Some(pack), None),
            Form::Table(table) => (None, None, Some(table)),
        };
        let ints = ints.into_iter().flat_map(|ints| ints.iter().map(Item::Int));
        let packed = pack.into_iter().flat_map(Listpack::iter);
        ints.chain(packed).chain(table.into_iter().flat_map(|table| table.iter().map(Item::Bytes)))
    }

    /// Draws a member. All are practically equally likely; see [`Dict::random`].
    pub fn random(&self, rng: &mut Rng) -> Option<Item<'_>> {
        let index = |rng: &mut Rng| rng.below(self.len() as u64) as usize;
        match &self.0 {
            Form::Intset(ints) => ints.get(index(rng)).map(Item::Int),
            Form::Listpack(pack) => pack.get(index(rng) as i64),
            Form::Table(table) => table.random(rng).map(Item::Bytes),
        }
    }

    /// See [`Dict::is_cheap_to_draw`].
    pub fn is_cheap_to_draw(&self, amount: usize) -> bool {
        matches!(&self.0, Form::Table(table) if table.is_cheap_to_draw(amount))
    }

    /// Removes a random member after `look` has seen it, and returns the result of `look`. `None` if the set is empty.
    pub fn take_random<R>(&mut self, rng: &mut Rng, look: impl FnOnce(Item<'_>) -> R) -> Option<R> {
        if let Form::Listpack(pack) = &mut self.0 {
            let at = pack.at(rng.below(pack.len() as u64) as i64)?;
            let seen = look(pack.item(at));
            pack.delete(at);
            return Some(seen);
        }
        let member = self.random(rng)?;
        let seen = look(member);
        let member: SmallVec<u8, 64> = SmallVec::from(member.text(&mut itoa::Buffer::new()));
        self.remove(&member);
        Some(seen)
    }

    /// Passes some of the members to `each`; see [`Dict::scan`]. A small set is passed whole.
    pub fn scan(&self, cursor: u64, budget: usize, mut each: impl FnMut(Item<'_>)) -> u64 {
        match &self.0 {
            Form::Intset(_) | Form::Listpack(_) => {
                for member in self.iter() {
                    each(member);
                }
                0
            }
            Form::Table(table) => table.scan(cursor, budget, |member| each(Item::Bytes(member))),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.sampled_bytes(usize::MAX)
    }

    /// See [`crate::ValueRef::sampled_bytes`].
    pub(crate) fn sampled_bytes(&self, samples: usize) -> usize {
        match &self.0 {
            Form::Intset(ints) => ints.heap_bytes(),
            Form::Listpack(pack) => pack.heap_bytes(),
            Form::Table(table) => table.sampled_bytes(samples, |member| ThinBytes::heap_bytes(member.len())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn it_behaves_like_a_set_in_all_forms(
            ints in 0usize..10, packed in 0usize..15,
            steps in prop::collection::vec((any::<bool>(), 0i32..40, any::<bool>()), 0..300),
        ) {
            let limits = Limits { set_max_intset_entries: ints, set_max_listpack_entries: packed, ..Limits::default() };
            let mut set = Set::for_member(b"1", &limits);
            let mut model = BTreeSet::new();
            for (insert, number, text) in steps {
                let member = if text { format!("m{number}") } else { number.to_string() }.into_bytes();
                if insert {
                    prop_assert_eq!(set.insert(&member, &limits), model.insert(member.clone()));
                } else {
                    prop_assert_eq!(set.remove(&member), model.remove(&member));
                }
                prop_assert_eq!(set.contains(&member), model.contains(&member));
                prop_assert_eq!(set.len(), model.len());
            }
            prop_assert_eq!(set.iter().map(|member| member.to_vec()).collect::<BTreeSet<_>>(), model.clone());
            while let Some(member) = set.take_random(&mut Rng::new(model.len() as u64), |member| member.to_vec()) {
                prop_assert!(model.remove(&member));
                prop_assert!(!set.contains(&member) && set.len() == model.len());
            }
            prop_assert!(model.is_empty());
        }
    }

    #[test]
    fn forms_change_as_in_redis_7_2() {
        let limits = Limits { set_max_intset_entries: 3, set_max_listpack_entries: 4, ..Limits::default() };
        let mut set = Set::for_member(b"1", &limits);
        let cases = [("1", "intset"), ("2", "intset"), ("3", "intset"), ("x", "listpack"), ("y", "hashtable")];
        for (member, encoding) in cases {
            set.insert(member.as_bytes(), &limits);
            assert_eq!(set.encoding(), encoding);
        }
    }

    #[test]
    fn a_set_that_is_made_at_once_is_the_same_as_one_that_grows() {
        let limits = Limits::default();
        for (prefix, step) in [("", 1), ("-", 70), ("", 1 << 40), ("a", 1), (&*"a".repeat(63), 1)] {
            for len in [1, 128, 129, 420, 421, 512, 513, 5000i64] {
                let members = Vec::from_iter((1..=len).rev().map(|index| format!("{prefix}{}", index * step)));
                let mut grown = Set::for_member(members[0].as_bytes(), &limits);
                assert!(members.iter().all(|member| grown.insert(member.as_bytes(), &limits)));
                for mut set in [Set::from_members(&members, &limits).unwrap(), grown.clone()] {
                    assert_eq!((set.encoding(), set.iter().count()), (grown.encoding(), members.len()));
                    assert!(set.heap_bytes() <= grown.heap_bytes() * 9 / 8, "{prefix} {len}");
                    assert!(grown.iter().all(|member| set.has(member) && set.remove(&member.to_vec())));
                    assert!(set.is_empty());
                }
            }
        }
    }

    #[test]
    fn a_sample_stands_for_all_members() {
        let set = Set::from_members((1000..3000).map(|index| format!("m{index}")), &Limits::default()).unwrap();
        assert_eq!(set.sampled_bytes(5), set.heap_bytes());
        assert!(set.is_cheap_to_draw(20) && !set.is_cheap_to_draw(500));
    }
}
