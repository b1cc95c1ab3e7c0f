//! Chooses the slots that a primary gives away.

use std::cmp::Reverse;

use super::change::Amount;
use crate::Slots;

/// Slots that weigh at most `amount.most` together, and about `amount.enough`. Heavy ones come first, so that few slots move. Slots of
/// similar weight are taken from the end, so that most ranges stay whole. One slot and those of `grouped` stay, unless all
/// must go.
pub(super) fn choose(slots: &Slots, grouped: &Slots, weigh: impl Fn(u16) -> u64, amount: &Amount) -> Slots {
    // Slots in one class differ by less than a factor of two.
    let class = |weight: u64| Reverse(weight.checked_ilog2());
    let may_go = |slot: &u16| amount.most == Amount::ALL || !grouped.has(*slot);
    let mut candidates: Vec<(u16, u64)> = slots.iter().filter(may_go).map(|slot| (slot, weigh(slot).max(1))).collect();
    candidates.sort_unstable_by_key(|(slot, weight)| (class(*weight), Reverse(*slot)));
    let most_slots = if amount.most == Amount::ALL { slots.len() } else { slots.len().saturating_sub(1) };
    let mut chosen = Slots::none();
    let mut sum = 0_u64;
    for (slot, weight) in candidates {
        if sum >= amount.enough || chosen.len() == most_slots {
            break;
        }
        if weight <= amount.most - sum {
            chosen.insert(slot);
            sum += weight;
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::super::change::Measure;
    use super::*;

    fn amount(most: u64, enough: u64) -> Amount {
        Amount { measure: Measure::Keys, most, enough }
    }

    #[test]
    fn equal_slots_go_in_one_range() {
        let slots = Slots::of_range(0, 999);
        assert_eq!(choose(&slots, &Slots::none(), |_| 1, &amount(300, 100)), Slots::of_range(900, 999));
        let similar = |slot| 90 + u64::from(slot % 7);
        assert_eq!(choose(&slots, &Slots::none(), similar, &amount(10_000, 450)), Slots::of_range(995, 999));
        assert_eq!(choose(&slots, &Slots::none(), |_| 1, &amount(Amount::ALL, 5000)), slots);
        assert_eq!(choose(&slots, &Slots::none(), |_| 1, &amount(5000, 5000)).len(), 999);
    }

    #[test]
    fn a_heavy_slot_goes_first_and_one_that_is_too_heavy_stays() {
        let slots = Slots::of_range(0, 99);
        let weigh = |slot: u16| match slot {
            7 => 5000,
            8 => 600,
            _ => 1,
        };
        assert_eq!(choose(&slots, &Slots::none(), weigh, &amount(1000, 600)), Slots::of_range(8, 8));
        assert!(choose(&Slots::of_range(7, 7), &Slots::none(), weigh, &amount(10_000, 1)).is_empty());
    }

    #[test]
    fn the_slots_of_groups_stay_unless_all_must_go() {
        let slots = Slots::of_range(0, 9);
        let grouped = Slots::of_range(8, 9);
        assert_eq!(choose(&slots, &grouped, |_| 1, &amount(3, 3)), Slots::of_range(5, 7));
        assert_eq!(choose(&slots, &grouped, |_| 1, &amount(Amount::ALL, 10)), slots);
    }
}
