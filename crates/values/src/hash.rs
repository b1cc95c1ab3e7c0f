//! Hashes: a listpack of fields and values while small, a table above that. The few hashes with expiring fields also
//! have a table of expiry times.

mod expiries;

use std::sync::Arc;

use quorate_stdx::{Rng, UnixMs};

use self::expiries::Expiries;

use crate::dict::{Dict, Retired, hash_bytes, prefetch};
use crate::listpack::{Corrupt, Item, Listpack, Pos};
use crate::thin::{FieldValue, Pair};
use crate::{Limits, distinct};

#[derive(Clone)]
pub struct Hash(State);

/// A hash lies beside its key, and few hashes have expiring fields. So only these pay for the expiry times.
#[derive(Clone)]
enum State {
    /// No field has an expiry time.
    Lasting(Form),
    Expiring(Box<Expiring>),
}

#[derive(Clone)]
struct Expiring {
    form: Form,
    /// Never empty between two calls.
    expiries: Expiries,
}

/// The form of a hash in memory. Code that serialises the hash reads it.
pub enum Form {
    /// Fields and values, alternating.
    Listpack(Listpack),
    /// Iterate over the hash to read it.
    Table(Dict<FieldValue>),
}

impl Default for Hash {
    fn default() -> Hash {
        Hash::new()
    }
}

impl Clone for Form {
    fn clone(&self) -> Form {
        match self {
            Form::Listpack(pack) => Form::Listpack(pack.clone()),
            Form::Table(table) => {
                let mut copy = Dict::with_capacity(table.len());
                for pair in table.iter() {
                    copy.insert_new(hash_bytes(pair.field()), FieldValue::new(pair.field(), pair.value()));
                }
                Form::Table(copy)
            }
        }
    }
}

impl Form {
    fn packed_value(pack: &Listpack, field: &[u8]) -> Option<(Pos, Pos)> {
        let at = pack.find(pack.first(), field, 2)?;
        Some((at, pack.next(at).expect("a value stands behind each field")))
    }

    /// Sets the value of `field`, and returns whether the field is new.
    fn set(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        if let Form::Listpack(pack) = self {
            let fits = field.len() <= limits.hash_max_listpack_value
                && value.len() <= limits.hash_max_listpack_value
                && pack.has_room_for(field.len() + value.len() + 24);
            if fits {
                if let Some((_, at)) = Form::packed_value(pack, field) {
                    pack.replace(at, value);
                    return false;
                }
                if pack.len() / 2 < limits.hash_max_listpack_entries {
                    pack.insert_all_before(pack.end(), [Item::from(field), Item::from(value)]);
                    return true;
                }
            }
            self.convert();
        }
        let Form::Table(table) = self else { unreachable!("converted above") };
        let hash = hash_bytes(field);
        let disposal = table.disposal();
        if let Some(mut pair) = table.find_mut(hash, field) {
            if disposal.is_deferred() {
                disposal.free(std::mem::replace(&mut *pair, FieldValue::new(field, value)));
            } else {
                pair.set_value(value);
            }
            return false;
        }
        table.insert_new(hash, FieldValue::new(field, value));
        true
    }

    /// Removes `field`, and returns whether it was there.
    fn remove(&mut self, field: &[u8]) -> bool {
        match self {
            Form::Listpack(pack) => Form::packed_value(pack, field).is_some_and(|(at, _)| pack.delete_from(at, 2) == 2),
            Form::Table(table) => table.delete(hash_bytes(field), field),
        }
    }

    #[cold]
    fn convert(&mut self) {
        let Form::Listpack(pack) = self else { return };
        let mut table = Dict::with_capacity(pack.len() / 2);
        for (field, value) in pack.pairs() {
            let mut field_text = itoa::Buffer::new();
            let mut value_text = itoa::Buffer::new();
            let field = field.text(&mut field_text);
            table.insert_new(hash_bytes(field), FieldValue::new(field, value.text(&mut value_text)));
        }
        *self = Form::Table(table);
    }
}

impl Hash {
    /// Moves about `budget` fields of a large hash to other memory, from `cursor` on. Returns the cursor to continue
    /// from, 0 at the end.
    pub fn relocate(&mut self, cursor: u64, budget: usize) -> u64 {
        match self.form_mut() {
            Form::Listpack(_) => 0,
            Form::Table(table) => table.renew(cursor, budget, |pair| Some(FieldValue::new(pair.field(), pair.value()))),
        }
    }

    /// # Safety
    /// As [`Dict::share`]. The copy ends with [`Hash::forget_fields`].
    pub(crate) unsafe fn share(&self) -> Option<(Hash, Arc<Retired>)> {
        let Form::Table(table) = self.view() else { return None };
        // SAFETY: `Form` changes and frees fields by the rules, and the caller vouches for the rest.
        let (table, retired) = unsafe { table.share() }?;
        let form = Form::Table(table);
        let state = match self.expiries() {
            None => State::Lasting(form),
            Some(expiries) => State::Expiring(Box::new(Expiring { form, expiries: expiries.clone() })),
        };
        Some((Hash(state), retired))
    }

    pub(crate) fn forget_fields(&mut self) {
        if let Form::Table(table) = self.form_mut() {
            table.forget_items();
        }
    }

    /// Prefetches the memory that a command will probably read first.
    #[inline]
    pub fn prefetch(&self) {
        match &self.0 {
            State::Lasting(Form::Listpack(pack)) => pack.prefetch(),
            State::Lasting(Form::Table(_)) => {}
            State::Expiring(both) => prefetch(&raw const **both),
        }
    }

    #[inline]
    pub fn view(&self) -> &Form {
        match &self.0 {
            State::Lasting(form) => form,
            State::Expiring(both) => &both.form,
        }
    }

    #[inline]
    fn form_mut(&mut self) -> &mut Form {
        match &mut self.0 {
            State::Lasting(form) => form,
            State::Expiring(both) => &mut both.form,
        }
    }

    /// The expiry times of fields; `None` if no field has one.
    #[inline]
    fn expiries(&self) -> Option<&Expiries> {
        match &self.0 {
            State::Lasting(_) => None,
            State::Expiring(both) => Some(&both.expiries),
        }
    }

    pub fn new() -> Hash {
        Hash(State::Lasting(Form::Listpack(Listpack::new())))
    }

    /// An empty hash in the form of a table, with room for `fields` fields.
    pub fn large(fields: usize) -> Hash {
        Hash(State::Lasting(Form::Table(Dict::with_capacity(fields))))
    }

    /// Takes over the listpack of a hash, which must have an even number of elements, and no field twice.
    pub fn from_listpack(pack: Listpack, limits: &Limits) -> Result<Hash, Corrupt> {
        if !pack.len().is_multiple_of(2) {
            return Err(Corrupt { at: pack.as_bytes().len() });
        }
        let mut fits = pack.len() / 2 <= limits.hash_max_listpack_entries;
        let fields = pack.pairs().map(|(field, value)| {
            fits &= field.is_within(limits.hash_max_listpack_value) && value.is_within(limits.hash_max_listpack_value);
            field
        });
        distinct::check(fields, pack.len() / 2)?;
        let mut form = Form::Listpack(pack);
        if !fits {
            form.convert();
        }
        Ok(Hash(State::Lasting(form)))
    }

    /// Frees the hash, and calls `pause` after every few hundred fields.
    pub fn free_in_pieces(self, pause: impl FnMut()) {
        let form = match self.0 {
            State::Lasting(form) => form,
            State::Expiring(both) => both.form,
        };
        if let Form::Table(mut table) = form {
            table.clear_in_pieces(pause);
        }
    }

    /// The number of fields, without hidden ones.
    pub fn len(&self) -> usize {
        self.len_of_all() - self.expiries().map_or(0, |expiries| expiries.hidden())
    }

    /// The number of fields, including hidden ones.
    pub fn len_of_all(&self) -> usize {
        match self.view() {
            Form::Listpack(pack) => pack.len() / 2,
            Form::Table(table) => table.len(),
        }
    }

    /// Whether there is no field, apart from hidden ones.
    pub fn is_empty(&self) -> bool {
        match self.expiries() {
            Some(expiries) => expiries.len() == self.len_of_all() && expiries.hides_all(),
            None => self.len_of_all() == 0,
        }
    }

    /// The name in the reply of OBJECT ENCODING.
    pub fn encoding(&self) -> &'static str {
        match self.view() {
            Form::Listpack(_) => "listpack",
            Form::Table(_) => "hashtable",
        }
    }

    /// The value of `field`; `None` if the field is missing or hidden.
    pub fn get(&self, field: &[u8]) -> Option<Item<'_>> {
        if self.hides(field) {
            return None;
        }
        match self.view() {
            Form::Listpack(pack) => Form::packed_value(pack, field).map(|(_, value)| pack.item(value)),
            Form::Table(table) => table.find(hash_bytes(field), field).map(|pair| Item::Bytes(pair.value())),
        }
    }

    pub fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// Makes room for these fields and values, alternating, if the hash is empty. The caller must add them next. A hash
    /// that is filled without this moves several times, and ends with room to spare.
    pub fn reserve_for(&mut self, pairs: &[&[u8]], limits: &Limits) {
        let Form::Listpack(pack) = self.form_mut() else { return };
        let stays_packed = || {
            pairs.len() / 2 <= limits.hash_max_listpack_entries
                && pairs.iter().all(|text| text.len() <= limits.hash_max_listpack_value)
        };
        if pack.is_empty() && stays_packed() {
            *pack = Listpack::with_capacity(pairs.iter().map(|&text| Listpack::element_bytes(text)).sum());
        }
    }

    /// Sets `field` and removes its expiry time. Returns whether the field is new.
    pub fn insert(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        let was_hidden = self.hides(field);
        if self.expiries().is_some() {
            self.set_expiry(field, None);
        }
        self.set_value(field, value, limits) || was_hidden
    }

    /// Sets the value of `field`, and keeps its expiry time. Returns whether the field is new.
    pub fn set_value(&mut self, field: &[u8], value: &[u8], limits: &Limits) -> bool {
        self.form_mut().set(field, value, limits)
    }

    /// The expiry time of `field`; `None` if the field is missing or has none.
    pub fn expiry(&self, field: &[u8]) -> Option<UnixMs> {
        self.expiries().and_then(|expiries| expiries.get(field))
    }

    /// Sets the expiry time of `field`, which must exist. `None` removes the expiry time.
    pub fn set_expiry(&mut self, field: &[u8], at: Option<UnixMs>) {
        match (&mut self.0, at) {
            (State::Lasting(_), None) => {}
            (State::Lasting(form), Some(at)) => {
                // An empty table is a placeholder that allocates nothing.
                let form = std::mem::replace(form, Form::Table(Dict::new()));
                let mut expiries = Expiries::default();
                expiries.set(field, at);
                self.0 = State::Expiring(Box::new(Expiring { form, expiries }));
            }
            (State::Expiring(both), Some(at)) => both.expiries.set(field, at),
            (State::Expiring(both), None) => {
                both.expiries.remove(field);
                self.forget_expiries();
            }
        }
    }

    /// Gives back the memory of the expiry times if no field has one any more.
    fn forget_expiries(&mut self) {
        if let State::Expiring(both) = &mut self.0
            && both.expiries.len() == 0
        {
            let form = std::mem::replace(&mut both.form, Form::Table(Dict::new()));
            self.0 = State::Lasting(form);
        }
    }

    /// The number of fields with an expiry time, including hidden ones.
    pub fn expiring(&self) -> usize {
        self.expiries().map_or(0, |expiries| expiries.len())
    }

    /// The earliest expiry time of any field.
    #[inline]
    pub fn soonest_expiry(&self) -> Option<UnixMs> {
        self.expiries().and_then(|expiries| expiries.soonest())
    }

    /// Removes up to `most` expired fields, and returns their names.
    pub fn remove_due(&mut self, now: UnixMs, most: usize) -> Vec<Box<[u8]>> {
        let State::Expiring(both) = &mut self.0 else { return Vec::new() };
        let due = both.expiries.take_due(now, most);
        for field in &due {
            both.form.remove(field);
        }
        self.forget_expiries();
        due.iter().map(|field| Box::from(&**field)).collect()
    }

    /// Hides the fields that expire up to `until`, and shows all others. `None` hides no field.
    pub fn hide_due(&self, until: Option<UnixMs>) {
        if let Some(expiries) = self.expiries() {
            expiries.hide(until);
        }
    }

    /// Whether any field is hidden.
    #[inline]
    pub fn hides_any(&self) -> bool {
        self.expiries().is_some_and(Expiries::hides_any)
    }

    /// Whether `field` exists, but is hidden.
    #[inline]
    pub fn hides(&self, field: &[u8]) -> bool {
        self.expiries().is_some_and(|expiries| expiries.hides(field))
    }

    /// Removes `field`, and returns whether it was there. A hidden field counts as missing.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let was_hidden = self.hides(field);
        if self.expiries().is_some() {
            self.set_expiry(field, None);
        }
        self.form_mut().remove(field) && !was_hidden
    }

    /// All fields with their values, without hidden ones.
    pub fn iter(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        let expiries = self.expiries().filter(|expiries| expiries.hides_any());
        let is_hidden = move |field: Item<'_>| {
            expiries.is_some_and(|expiries| expiries.hides(field.text(&mut itoa::Buffer::new())))
        };
        self.iter_all().filter(move |(field, _)| !is_hidden(*field))
    }

    /// All fields with their values, hidden ones included.
    pub fn iter_all(&self) -> impl Iterator<Item = (Item<'_>, Item<'_>)> {
        let (pack, table) = match self.view() {
            Form::Listpack(pack) => (Some(pack), None),
            Form::Table(table) => (None, Some(table)),
        };
        let packed = pack.into_iter().flat_map(Listpack::pairs);
        let pair = |pair| (Item::Bytes(Pair::field(pair)), Item::Bytes(Pair::value(pair)));
        packed.chain(table.into_iter().flat_map(move |table| table.iter().map(pair)))
    }

    /// Draws a field with its value. All are practically equally likely; see [`Dict::random`].
    pub fn random(&self, rng: &mut Rng) -> Option<(Item<'_>, Item<'_>)> {
        if self.hides_any() {
            let len = self.len();
            return if len == 0 { None } else { self.iter().nth(rng.below(len as u64) as usize) };
        }
        match self.view() {
            Form::Listpack(_) => self.iter().nth(rng.below(self.len() as u64) as usize),
            Form::Table(table) => table.random(rng).map(|pair| (Item::Bytes(pair.field()), Item::Bytes(pair.value()))),
        }
    }

    /// See [`Dict::is_cheap_to_draw`].
    pub fn is_cheap_to_draw(&self, amount: usize) -> bool {
        matches!(self.view(), Form::Table(table) if table.is_cheap_to_draw(amount)) && !self.hides_any()
    }

    /// Passes some of the fields to `each`; see [`Dict::scan`]. A small hash is passed whole.
    pub fn scan(&self, cursor: u64, budget: usize, mut each: impl FnMut(Item<'_>, Item<'_>)) -> u64 {
        match self.view() {
            Form::Listpack(_) => {
                for (field, value) in self.iter() {
                    each(field, value);
                }
                0
            }
            Form::Table(table) => table.scan(cursor, budget, |pair| {
                if !self.hides(pair.field()) {
                    each(Item::Bytes(pair.field()), Item::Bytes(pair.value()));
                }
            }),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        self.sampled_bytes(usize::MAX)
    }

    /// See [`crate::ValueRef::sampled_bytes`].
    pub(crate) fn sampled_bytes(&self, samples: usize) -> usize {
        let expiries = self.expiries().map_or(0, |expiries| size_of::<Form>() + expiries.heap_bytes());
        expiries + self.bytes_of_fields(samples)
    }

    fn bytes_of_fields(&self, samples: usize) -> usize {
        match self.view() {
            Form::Listpack(pack) => pack.heap_bytes(),
            Form::Table(table) => {
                table.sampled_bytes(samples, |pair| FieldValue::heap_bytes(pair.field().len(), pair.value().len()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::size_class;
    use proptest::prelude::*;
    use quorate_stdx::Rng;
    use std::collections::BTreeMap;

    fn contents(hash: &Hash) -> BTreeMap<Vec<u8>, Vec<u8>> {
        hash.iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]
        #[test]
        fn it_behaves_like_a_map_in_both_forms_with_and_without_expiry_times(
            most in 0usize..20,
            // Either only insertions and removals, with values beyond the limit, or all kinds of steps.
            (kinds, longest) in prop_oneof![Just((2u8, 80usize)), Just((5, 3))],
            steps in prop::collection::vec((0u8..10, 0u8..40, any::<u8>(), prop::collection::vec(any::<u8>(), 0..80)), 0..300),
        ) {
            let limits = Limits { hash_max_listpack_entries: most, ..Limits::default() };
            let mut hash = Hash::new();
            let mut model: BTreeMap<Vec<u8>, (Vec<u8>, Option<UnixMs>)> = BTreeMap::new();
            for (step, field, number, mut value) in steps {
                let field = if field % 2 == 0 { field.to_string().into_bytes() } else { vec![b'f', field] };
                let at = UnixMs(number.into());
                value.truncate(longest);
                match step % kinds {
                    0 => {
                        let is_new = model.insert(field.clone(), (value.clone(), None)).is_none();
                        prop_assert_eq!(hash.insert(&field, &value, &limits), is_new);
                    }
                    1 => prop_assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
                    2 => {
                        hash.set_value(&field, &value, &limits);
                        model.entry(field.clone()).or_default().0 = value;
                    }
                    3 => {
                        if let Some((_, expiry)) = model.get_mut(&field) {
                            hash.set_expiry(&field, Some(at));
                            *expiry = Some(at);
                        }
                    }
                    _ => {
                        let before = model.len();
                        model.retain(|_, (_, expiry)| expiry.is_none_or(|expiry| expiry > at));
                        prop_assert_eq!(hash.remove_due(at, usize::MAX).len(), before - model.len());
                    }
                }
                let expiring = model.values().filter(|(_, expiry)| expiry.is_some()).count();
                prop_assert_eq!((hash.len(), hash.expiring()), (model.len(), expiring));
                prop_assert_eq!(hash.expiry(&field), model.get(&field).and_then(|(_, expiry)| *expiry));
                prop_assert_eq!(hash.get(&field).map(|value| value.to_vec()), model.get(&field).map(|(value, _)| value.clone()));
            }
            let values = model.into_iter().map(|(field, (value, _))| (field, value));
            prop_assert_eq!(contents(&hash), values.collect::<BTreeMap<_, _>>());
            prop_assert_eq!(contents(&hash.clone()), contents(&hash));
        }
    }

    #[test]
    fn fields_expire_in_order_are_hidden_and_come_back_without_an_expiry_in_both_forms() {
        for most in [0, 512] {
            let limits = Limits { hash_max_listpack_entries: most, ..Limits::default() };
            let mut hash = Hash::new();
            for (field, at) in [("a", Some(5)), ("b", None), ("c", Some(3)), ("d", Some(9))] {
                hash.insert(field.as_bytes(), b"v", &limits);
                hash.set_expiry(field.as_bytes(), at.map(UnixMs));
            }
            let seen = |hash: &Hash| contents(hash).into_keys().map(|key| key[0] as char).collect::<String>();
            assert_eq!((hash.expiring(), hash.soonest_expiry(), seen(&hash)), (3, Some(UnixMs(3)), "abcd".to_owned()));
            hash.hide_due(Some(UnixMs(5)));
            let mut scanned = 0;
            assert_eq!(hash.scan(0, 100, |_, _| scanned += 1), 0);
            assert_eq!((hash.len(), scanned, seen(&hash), hash.contains(b"a")), (2, 2, "bd".to_owned(), false));
            assert_eq!(hash.iter_all().count(), 4);
            for seed in 0..20 {
                let (field, _) = hash.random(&mut Rng::new(seed)).unwrap();
                assert!(matches!(&*field.to_vec(), b"b" | b"d"));
            }
            // A hidden field counts as new when it is set, and as missing when it is removed.
            assert!(hash.insert(b"a", b"w", &limits) && !hash.remove(b"c"));
            assert_eq!((hash.expiring(), hash.expiry(b"a"), seen(&hash)), (1, None, "abd".to_owned()));
            hash.hide_due(None);
            hash.set_value(b"d", b"w", &limits);
            assert_eq!(hash.expiry(b"d"), Some(UnixMs(9)));
            let copy = hash.clone();
            assert_eq!(hash.remove_due(UnixMs(8), 9), Vec::<Box<[u8]>>::new());
            assert_eq!(hash.remove_due(UnixMs(9), 9), [Box::from(&b"d"[..])]);
            assert_eq!((hash.expiring(), hash.soonest_expiry(), hash.len()), (0, None, 2));
            assert_eq!((copy.expiring(), copy.len()), (1, 3));
        }
    }

    #[test]
    fn a_hash_that_is_filled_at_once_has_no_room_to_spare() {
        let limits = Limits::default();
        for texts in (4..60).step_by(2) {
            let texts: Vec<String> = (0..texts).map(|number| format!("text {number}")).collect();
            let texts: Vec<&[u8]> = texts.iter().map(|text| text.as_bytes()).collect();
            let mut hash = Hash::new();
            hash.reserve_for(&texts, &limits);
            let reserved = hash.heap_bytes();
            for pair in texts.as_chunks::<2>().0 {
                assert!(hash.insert(pair[0], pair[1], &limits));
            }
            let Form::Listpack(pack) = hash.view() else { panic!("it is small") };
            assert_eq!([reserved, hash.heap_bytes()], [size_class(pack.byte_len()); 2]);
            // A hash that has fields already grows as usual.
            hash.reserve_for(&texts, &limits);
            assert_eq!((hash.len(), hash.heap_bytes()), (texts.len() / 2, reserved));
        }
    }

    #[test]
    fn it_leaves_the_listpack_at_its_limits() {
        let limits = Limits { hash_max_listpack_entries: 2, hash_max_listpack_value: 4, ..Limits::default() };
        let mut hash = Hash::new();
        hash.insert(b"a", b"1", &limits);
        hash.insert(b"b", b"4444", &limits);
        assert_eq!(hash.encoding(), "listpack");
        hash.insert(b"b", b"55555", &limits);
        assert_eq!(hash.encoding(), "hashtable");
        assert_eq!(hash.get(b"b").unwrap().to_vec(), b"55555");
    }
}
