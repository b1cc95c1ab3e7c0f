//! Exclusive mode: gives one thread the whole keyspace to itself, at almost no cost to the other threads.
//!
//! Each thread that touches data is a [`Participant`]. It calls `enter` when it wakes up with work and `leave` when it
//! goes back to wait. Between two commands it checks whether another thread wants exclusive access. A thread that wants
//! it raises one flag and waits until every participant is quiet; then it has *exclusive access*.
//!
//! ```text
//!  participant                         exclusive
//!    active := true   (SeqCst)           wanted := true   (SeqCst)
//!    if wanted: step back, wait          for each: wait until not active
//!    ... commands ...                    ... exclusive access ...
//!    active := false                     wanted := false, wake all
//! ```
//!
//! On each side the store precedes the load in the total order of all SeqCst operations. So at least one side sees the
//! other's store (Dekker's argument); the loom model at the end of this file checks it. An ordinary command costs one
//! load of a cache line that only exclusive access writes to. Entering costs one ordered store per wake-up.
//!
//! A participant may be busy for long. Then the thread that wants exclusive access lowers the flag until that
//! participant is quiet. Otherwise the two would keep all other threads waiting. It raises the flag again from time to time, because
//! a participant with much work becomes quiet only when it sees the flag.
//!
//! Exclusive access itself may last long (a script), and a waiting thread may have other work. So each wait has a
//! variant that ends early and leaves the participant quiet.
//!
//! An active participant must not wait for anything that a thread with exclusive access may hold.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_utils::CachePadded;

use crate::sync::{AtomicBool, Condvar, Mutex, MutexGuard, Ordering, Turn, in_one_order};

/// Interval at which a waiting thread checks whether to give up, and whether it delays other threads for too long. Clients hardly
/// notice such a delay, and the checks cost nothing at this rate.
pub(crate) const GIVE_UP_CHECK: Duration = Duration::from_millis(50);
/// Polling interval of a thread that waits with the flag lowered. Nothing wakes it, since participants report only to a raised flag.
#[cfg(not(loom))]
const ASIDE_POLL: Duration = Duration::from_millis(1);
/// Such a thread polls this often for each [`GIVE_UP_CHECK`] in which it has delayed the others. So they lose at most 5 % of their time.
#[cfg(not(loom))]
const POLLS: u32 = 1000;
/// Timeout of a wait that starts again at once.
const ENDLESS_WAIT: Duration = Duration::from_secs(3600);

/// The state that the participants of one keyspace share.
#[derive(Default)]
pub struct Exclusion {
    wanted: CachePadded<AtomicBool>,
    /// Held by the thread that has exclusive access, or is the next to get it.
    owner: Turn<()>,
    members: Mutex<Vec<Arc<CachePadded<AtomicBool>>>>,
    /// Guards no data: both condition variables wait on it.
    /// It holds the number of threads that wait for `reopened`, because a notification costs a system call even without any.
    door: Mutex<usize>,
    /// A participant became quiet while another thread wants exclusive access.
    went_quiet: Condvar,
    /// The flag was lowered, so that waiting participants may enter.
    reopened: Condvar,
}

/// One thread's membership; only that thread uses it.
pub struct Participant {
    exclusion: Arc<Exclusion>,
    active: Arc<CachePadded<AtomicBool>>,
}

impl Exclusion {
    /// Makes the calling thread a participant, quiet at first.
    pub fn join(self: &Arc<Exclusion>) -> Participant {
        let active = Arc::new(CachePadded::new(AtomicBool::new(false)));
        locked(&self.members).push(Arc::clone(&active));
        Participant { exclusion: Arc::clone(self), active }
    }
}

impl Participant {
    /// Becomes active, so that the thread may touch data. Waits while another thread has exclusive access.
    #[inline]
    pub fn enter(&mut self) {
        while !self.enter_within(ENDLESS_WAIT) {}
    }

    /// As [`Participant::enter`], but returns false, still quiet, if it has waited for `timeout`. The time starts
    /// again when another exclusive access begins meanwhile.
    #[inline]
    pub fn enter_within(&mut self, timeout: Duration) -> bool {
        self.active.store(true, Ordering::SeqCst);
        in_one_order();
        !self.exclusion.wanted.load(Ordering::SeqCst) || self.step_aside(timeout)
    }

    /// Becomes quiet: the thread touches no data any more.
    #[inline]
    pub fn leave(&mut self) {
        self.active.store(false, Ordering::SeqCst);
        in_one_order();
        if self.exclusion.wanted.load(Ordering::SeqCst) {
            self.report_quiet();
        }
    }

    /// Whether the participant is between `enter` and `leave`.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.active.load(Ordering::Relaxed)
    }

    /// Makes way if another thread wants exclusive access. Called between two commands.
    #[inline]
    pub fn pause(&mut self) {
        if self.is_in_the_way() {
            self.leave();
            self.enter();
        }
    }

    /// Whether another thread wants exclusive access, so that this one has to leave soon.
    #[inline]
    pub fn is_in_the_way(&self) -> bool {
        self.exclusion.wanted.load(Ordering::Relaxed)
    }

    /// Runs `work` while every other participant is quiet. The caller must be quiet itself (not between `enter` and
    /// `leave`), and is quiet afterwards.
    pub fn exclusively<R>(&mut self, work: impl FnOnce() -> R) -> R {
        let result = self.exclusively_and_stay_unless(|| false, work).expect("the wait has no time limit");
        self.leave();
        result
    }

    /// As [`Participant::exclusively`], but the participant is active afterwards, and no other thread has had
    /// exclusive access in between. It calls `gives_up` regularly while it waits. If that returns true, the result is
    /// `None` and the participant is still quiet.
    pub fn exclusively_and_stay_unless<R>(
        &mut self,
        gives_up: impl Fn() -> bool,
        work: impl FnOnce() -> R,
    ) -> Option<R> {
        assert!(!self.is_active(), "a participant leaves before it asks to be alone");
        let quiet = &*self.exclusion;
        let owner = take_turn(&quiet.owner, &gives_up)?;
        for rounds in 1.. {
            quiet.wanted.store(true, Ordering::SeqCst);
            in_one_order();
            // In release builds a panic in `work` aborts the process; in tests the guard lowers the flag.
            let reopen = Reopen(quiet);
            let members = locked(&quiet.members).clone();
            let waits = members.iter().map(|member| (member, quiet.await_quiet(member, rounds, &gives_up)));
            match waits.into_iter().find(|(_, wait)| *wait != Wait::Over) {
                None => {
                    let result = work();
                    // The next thread with exclusive access has the turn after us, and so sees this store.
                    self.active.store(true, Ordering::SeqCst);
                    drop(reopen);
                    drop(owner);
                    return Some(result);
                }
                Some((_, Wait::GivenUp)) => return None,
                // The other participants need not wait for this one too. If it is always busy, each round waits a
                // little longer.
                Some((member, _)) => {
                    drop(reopen);
                    quiet.await_from_aside(member, rounds, &gives_up)?;
                }
            }
        }
        unreachable!("there is always another round")
    }

    #[cold]
    fn step_aside(&mut self, timeout: Duration) -> bool {
        loop {
            self.active.store(false, Ordering::SeqCst);
            self.report_quiet();
            {
                let mut door = locked(&self.exclusion.door);
                while self.exclusion.wanted.load(Ordering::SeqCst) {
                    *door += 1;
                    let waited = self.exclusion.reopened.wait_timeout(door, timeout);
                    let (again, in_vain) = waited.expect("no thread panics while it holds the door");
                    door = again;
                    *door -= 1;
                    if in_vain.timed_out() {
                        return false;
                    }
                }
            }
            self.active.store(true, Ordering::SeqCst);
            in_one_order();
            if !self.exclusion.wanted.load(Ordering::SeqCst) {
                return true;
            }
        }
    }

    #[cold]
    fn report_quiet(&self) {
        // With this lock held, the notification can't fall between a waiter's last check and its sleep.
        let _door = locked(&self.exclusion.door);
        self.exclusion.went_quiet.notify_all();
    }
}

impl Drop for Participant {
    fn drop(&mut self) {
        self.leave();
        locked(&self.exclusion.members).retain(|member| !Arc::ptr_eq(member, &self.active));
    }
}

/// How the wait for a participant ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The participant is quiet.
    Over,
    /// The waiting thread gave up.
    GivenUp,
    /// The participant is still busy.
    InVain,
}

impl Exclusion {
    /// Waits until `member` is quiet, at most `rounds` times [`GIVE_UP_CHECK`].
    fn await_quiet(&self, member: &AtomicBool, mut rounds: u32, gives_up: &impl Fn() -> bool) -> Wait {
        // Spins first: the other thread's command usually ends before this thread could fall asleep.
        #[cfg(not(loom))]
        for _ in 0..200 {
            if !member.load(Ordering::SeqCst) {
                return Wait::Over;
            }
            std::hint::spin_loop();
        }
        let mut door = locked(&self.door);
        while member.load(Ordering::SeqCst) {
            let waited = self.went_quiet.wait_timeout(door, GIVE_UP_CHECK);
            let (again, in_vain) = waited.expect("no thread panics while it holds the door");
            door = again;
            if !in_vain.timed_out() {
                continue;
            }
            if gives_up() {
                return Wait::GivenUp;
            }
            rounds = rounds.saturating_sub(1);
            if rounds == 0 {
                return Wait::InVain;
            }
        }
        Wait::Over
    }

    /// Waits for some time with the flag lowered, so that no other thread is delayed; `None` if it gave up.
    #[cfg(not(loom))]
    fn await_from_aside(&self, member: &AtomicBool, rounds: u32, gives_up: &impl Fn() -> bool) -> Option<()> {
        for _ in (0..rounds.saturating_mul(POLLS)).take_while(|_| member.load(Ordering::SeqCst)) {
            if gives_up() {
                return None;
            }
            std::thread::sleep(ASIDE_POLL);
        }
        Some(())
    }

    /// In the loom model no time passes.
    #[cfg(loom)]
    fn await_from_aside(&self, _: &AtomicBool, _: u32, _: &impl Fn() -> bool) -> Option<()> {
        loom::thread::yield_now();
        Some(())
    }
}

/// Lowers the flag when dropped, even if `work` panics.
struct Reopen<'a>(&'a Exclusion);

impl Drop for Reopen<'_> {
    fn drop(&mut self) {
        self.0.wanted.store(false, Ordering::SeqCst);
        let waiting = locked(&self.0.door);
        if *waiting > 0 {
            self.0.reopened.notify_all();
        }
    }
}

/// Waits for the turn to ask for exclusive access; `None` if it gave up.
#[cfg(not(loom))]
fn take_turn<'q>(owner: &'q Turn<()>, gives_up: &impl Fn() -> bool) -> Option<parking_lot::MutexGuard<'q, ()>> {
    loop {
        let turn = owner.try_lock_for(GIVE_UP_CHECK);
        if turn.is_some() || gives_up() {
            return turn;
        }
    }
}

#[cfg(loom)]
fn take_turn<'q>(owner: &'q Turn<()>, _: &impl Fn() -> bool) -> Option<MutexGuard<'q, ()>> {
    Some(locked(owner))
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no thread panics while it holds this lock")
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use std::cell::UnsafeCell;

    struct Shared(UnsafeCell<u64>);
    // SAFETY: the test touches the cell only while it has exclusive access, and checks that this suffices.
    unsafe impl Sync for Shared {}

    #[test]
    fn a_participant_that_has_missed_the_flag_and_stays_busy_is_asked_again() {
        let exclusion = Arc::new(Exclusion::default());
        let mut busy = exclusion.join();
        let mut asking = exclusion.join();
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        let is_late = || std::time::Instant::now() > deadline;
        busy.enter();
        std::thread::scope(|threads| {
            let asker = threads.spawn(|| asking.exclusively_and_stay_unless(is_late, || ()));
            for flag in [true, false] {
                while busy.is_in_the_way() != flag && !is_late() {
                    std::thread::yield_now();
                }
            }
            while !asker.is_finished() {
                busy.pause();
                std::thread::yield_now();
            }
            assert_eq!(asker.join().unwrap(), Some(()));
        });
    }

    #[test]
    fn who_takes_long_keeps_only_those_waiting_who_want_to_be_alone() {
        let quiet = Arc::new(Exclusion::default());
        let mut slow = quiet.join();
        let mut other = quiet.join();
        let mut boss = quiet.join();
        slow.enter();
        let was_alone = Arc::new(AtomicBool::new(false));
        let noted = Arc::clone(&was_alone);
        let thread = std::thread::spawn(move || boss.exclusively(|| noted.store(true, Ordering::SeqCst)));
        while !other.is_in_the_way() {
            std::thread::yield_now();
        }
        // The flag is raised, and lowered again although `slow` stays active.
        other.enter();
        other.leave();
        assert!(!was_alone.load(Ordering::SeqCst) && slow.is_active());
        slow.leave();
        thread.join().unwrap();
        assert!(was_alone.load(Ordering::SeqCst));
    }

    #[test]
    fn nobody_is_active_while_one_is_alone() {
        let quiet = Arc::new(Exclusion::default());
        let shared = &Shared(UnsafeCell::new(0));
        let inside = AtomicBool::new(false);
        let work = |n: u32, shared: &Shared| {
            let mut me = quiet.join();
            for round in 0..2000 {
                if round % 5 == n {
                    me.exclusively(|| {
                        assert!(!inside.swap(true, Ordering::SeqCst));
                        // SAFETY: this thread has exclusive access.
                        unsafe { *shared.0.get() += 1 };
                        inside.store(false, Ordering::SeqCst);
                    });
                } else {
                    me.enter();
                    for _ in 0..3 {
                        assert!(!inside.load(Ordering::SeqCst));
                        me.pause();
                    }
                    me.leave();
                }
            }
        };
        std::thread::scope(|threads| {
            for n in 0..4 {
                threads.spawn(move || work(n, shared));
            }
        });
        // SAFETY: all threads have ended.
        assert_eq!(unsafe { *shared.0.get() }, 4 * 400);
    }
}

#[cfg(all(test, loom))]
mod model {
    use super::*;
    use loom::cell::Cell;
    use loom::thread;
    use std::rc::Rc;

    /// loom's cell reports any access that is not ordered against another.
    #[derive(Clone, Default)]
    struct Data(Rc<Cell<u32>>);

    impl Data {
        fn get(&self) -> u32 {
            self.0.get()
        }

        /// Returns the new value.
        fn increment(&self) -> u32 {
            self.0.set(self.get() + 1);
            self.get()
        }
    }

    /// Runs `model` with two participants of one exclusion.
    fn check(model: impl Fn([Participant; 2]) + Sync + Send + 'static) {
        let mut builder = loom::model::Builder::new();
        builder.preemption_bound = Some(3);
        builder.check(move || {
            let exclusion = Arc::new(Exclusion::default());
            model([exclusion.join(), exclusion.join()]);
        });
    }

    #[test]
    fn an_exclusive_owner_and_an_active_participant_never_overlap() {
        check(|[mut worker, mut boss]| {
            let data = Data::default();
            let shared = data.clone();
            let other = thread::spawn(move || {
                worker.enter();
                shared.get();
                worker.pause();
                shared.get();
                worker.leave();
            });
            boss.exclusively(|| data.increment());
            other.join().unwrap();
        });
    }

    #[test]
    fn who_stays_after_being_alone_is_never_active_beside_another_who_is_alone() {
        check(|[mut first, mut second]| {
            let data = Data::default();
            let shared = data.clone();
            let other = thread::spawn(move || second.exclusively(|| shared.increment()));
            let seen = first.exclusively_and_stay_unless(|| false, || data.increment());
            assert_eq!(data.get(), seen.expect("it does not give up"));
            first.leave();
            other.join().unwrap();
        });
    }

    #[test]
    fn two_who_want_to_be_alone_take_turns() {
        check(|[mut first, mut second]| {
            let data = Data::default();
            let shared = data.clone();
            let other = thread::spawn(move || second.exclusively(|| shared.increment()));
            first.exclusively(|| data.increment());
            other.join().unwrap();
            assert_eq!(data.get(), 2);
        });
    }

    #[test]
    fn what_is_published_alone_stays_the_same_for_whoever_is_active() {
        check(|[mut worker, mut boss]| {
            // A role, a pause, the moment of a snapshot: two words that belong together. The thread with exclusive
            // access writes them, and the others read them without any ordering of their own.
            let published = Arc::new((AtomicBool::new(false), AtomicBool::new(false)));
            let other = {
                let published = Arc::clone(&published);
                thread::spawn(move || {
                    worker.enter();
                    let first = published.0.load(Ordering::Relaxed);
                    let second = published.1.load(Ordering::Relaxed);
                    assert_eq!(first, second, "half of a publication is seen");
                    worker.pause();
                    assert!(!first || published.0.load(Ordering::Relaxed), "a publication is taken back");
                    worker.leave();
                })
            };
            boss.exclusively(|| {
                published.0.store(true, Ordering::Relaxed);
                published.1.store(true, Ordering::Relaxed);
            });
            other.join().unwrap();
        });
    }
}
