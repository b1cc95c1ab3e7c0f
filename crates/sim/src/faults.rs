//! Blocked paths, wrong clocks, and the mix of faults of a seed.

use quorate_stdx::Rng;

pub(crate) const HOSTS_MAX: usize = u64::BITS as usize;

/// For each of at most 32 hosts, the hosts that its messages don't reach. A host always reaches itself.
#[derive(Debug, Clone)]
pub struct Paths([u64; HOSTS_MAX]);

impl Default for Paths {
    fn default() -> Paths {
        Paths([0; HOSTS_MAX])
    }
}

impl Paths {
    pub fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.0[from] & (1 << to) != 0
    }

    pub fn block(&mut self, from: usize, to: usize) {
        self.0[from] |= u64::from(from != to) << to;
    }

    /// Blocks both directions.
    pub fn cut(&mut self, a: usize, b: usize) {
        self.block(a, b);
        self.block(b, a);
    }

    /// Cuts all paths between these hosts and the others.
    pub fn isolate(&mut self, group: &[usize]) {
        for outside in (0..HOSTS_MAX).filter(|host| !group.contains(host)) {
            for inside in group {
                self.cut(*inside, outside);
            }
        }
    }

    pub fn join(&mut self, a: usize, b: usize) {
        self.0[a] &= !(1 << b);
        self.0[b] &= !(1 << a);
    }

    pub fn heal(&mut self) {
        *self = Paths::default();
    }
}

/// The error of a clock in parts per million. A positive value means that the clock is fast.
#[derive(Debug, Clone, Copy, Default)]
pub struct Drift(pub i64);

impl Drift {
    /// The time that the clock shows at the simulated time `now`.
    pub fn local(self, now: u64) -> u64 {
        now.saturating_add_signed((now as i64 * self.0).div_euclid(1_000_000))
    }

    /// The first simulated time at which the clock has reached `local`.
    pub fn global(self, local: u64) -> u64 {
        (u128::from(local) * 1_000_000).div_ceil((1_000_000 + self.0) as u128).try_into().unwrap_or(u64::MAX)
    }
}

/// The weights of the faults of a seed. Many mixes that lack some faults find more than one mix in which all are frequent.
#[derive(Debug)]
pub struct Mix(pub Vec<u64>);

impl Mix {
    /// Leaves out a third of the faults, and gives each other one a weight up to its maximum. The first gets `base` more.
    pub fn draw(dice: &mut Rng, maxima: &[u64], base: u64) -> Mix {
        let mut mix =
            Mix(maxima.iter().map(|most| if dice.below(3) == 0 { 0 } else { dice.below(most + 1) }).collect());
        mix.0[0] += base;
        mix
    }

    /// The index of the next fault.
    pub fn pick(&self, dice: &mut Rng) -> usize {
        let mut left = dice.below(self.0.iter().sum());
        self.0
            .iter()
            .position(|weight| left.checked_sub(*weight).map(|rest| left = rest).is_none())
            .expect("a weight is not 0")
    }
}
