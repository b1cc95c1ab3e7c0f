//! Decides which thread may use a client's session. The borrow checker verifies most of it.
//!
//! A session has no lock. Only two kinds of threads use it:
//!
//! - the network thread that owns the client, while it is active in the keyspace (`keyspace/exclusive.rs`);
//! - a thread with exclusive access, while all others are quiet.
//!
//! So CLIENT LIST, CLIENT KILL and the like can reach all sessions, and ordinary commands pay for no lock.
//!
//! Each way to a session borrows a token:
//!
//! - [`Presence`]: a network thread has one. A session borrows it, so the thread uses one session at a time. It also
//!   can't become quiet before it has finished with that session.
//! - [`Everyone`]: all sessions, during exclusive access.
//! - [`Neighbours`]: the sessions of one network thread, while a busy script keeps that thread waiting.
//! - [`Private`]: the session of a client that no other thread knows.
//!
//! A command holds its client's session while it asks for others. [`SessionMut`] then lends its own session to the new
//! token, and marks it. A second reference to it is a panic.

use std::cell::UnsafeCell;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use parking_lot::{ArcRwLockReadGuard, RawRwLockRecursive, RecursiveRwLock, RecursiveRwLockWriteGuard};
use quorate_keyspace::{Exclusive, Locker, Member};

use crate::data::clients::client::{Client, ClientId, Session};

/// Identifies the [`Presence`] that gives access to a client's session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Owner(u32);

impl Owner {
    /// The owner of no client.
    const NONE: Owner = Owner(0);
    /// Set in the owner of a [`Private`] client.
    const PRIVATE: u32 = 1 << 31;

    fn new() -> Owner {
        static NEXT: AtomicU32 = AtomicU32::new(1);
        Owner(NEXT.fetch_add(1, Ordering::Relaxed) % Owner::PRIVATE)
    }

    fn is_private(self) -> bool {
        self.0 & Owner::PRIVATE != 0
    }
}

/// A client's session with its owner.
pub struct SessionCell {
    owner: Owner,
    /// The session is lent to an [`Everyone`] or [`Neighbours`].
    is_lent: AtomicBool,
    session: UnsafeCell<Session>,
}

// SAFETY: only the tokens of this module give access to `session`, and they exclude each other.
unsafe impl Sync for SessionCell {}
// SAFETY: everything in a session is Send.
unsafe impl Send for SessionCell {}

impl SessionCell {
    pub fn new(owner: Owner, session: Session) -> SessionCell {
        SessionCell { owner, is_lent: AtomicBool::new(false), session: UnsafeCell::new(session) }
    }

    /// # Safety
    /// The caller's token excludes every other reference to this session, except one that has been lent.
    #[inline]
    unsafe fn get(&self) -> SessionMut<'_> {
        // SAFETY: the caller guarantees it.
        SessionMut { cell: self, session: unsafe { &mut *self.session.get() } }
    }

    /// As [`SessionCell::get`], for tokens that reach sessions of other clients than the one being served.
    ///
    /// # Safety
    /// The caller's token excludes every other reference to this session, except one that has been lent.
    unsafe fn get_unlent(&self) -> SessionMut<'_> {
        assert!(!self.is_lent.load(Ordering::Relaxed), "this session is in use further up the stack");
        // SAFETY: the caller guarantees it, and the session is not lent.
        unsafe { self.get() }
    }
}

/// A session in use.
pub struct SessionMut<'a> {
    cell: &'a SessionCell,
    session: &'a mut Session,
}

impl Deref for SessionMut<'_> {
    type Target = Session;

    #[inline]
    fn deref(&self) -> &Session {
        self.session
    }
}

impl DerefMut for SessionMut<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut Session {
        self.session
    }
}

impl<'a> SessionMut<'a> {
    /// The same session, borrowed for a shorter time.
    #[inline]
    pub fn reborrow(&mut self) -> SessionMut<'_> {
        SessionMut { cell: self.cell, session: self.session }
    }

    /// All sessions, including this one. A command of a busy script first waits until no quiet thread uses one.
    ///
    /// # Safety
    /// `busy` is the one that the network threads pass to [`StillBusy::of`].
    pub unsafe fn everyone<'s, 'b>(
        &'s mut self,
        exclusive: &'s mut Exclusive<'b>,
        busy: &'s RecursiveRwLock<usize>,
    ) -> Everyone<'s, 'b> {
        // With exclusive access, only a script of this thread can be busy.
        let is_busy = *busy.read() > 0;
        let guard = if is_busy { Some(busy.write()) } else { None };
        Everyone { exclusive, own: Some(Loan::of(self.reborrow())), _busy: guard }
    }

    /// The sessions of the other clients of the same network thread.
    pub fn neighbours(&mut self) -> Neighbours<'_> {
        Neighbours { owner: self.cell.owner, _own: Some(Loan::of(self.reborrow())) }
    }
}

/// A session that is lent to another token. Until it is dropped, no other reference to the session can be made.
struct Loan<'a> {
    session: SessionMut<'a>,
    /// It was lent before, to a token further up the stack.
    was_lent: bool,
}

impl<'a> Loan<'a> {
    fn of(session: SessionMut<'a>) -> Loan<'a> {
        let was_lent = session.cell.is_lent.swap(true, Ordering::Relaxed);
        Loan { session, was_lent }
    }
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.session.cell.is_lent.store(self.was_lent, Ordering::Relaxed);
    }
}

/// Access to all sessions, one at a time, and to the whole keyspace.
pub struct Everyone<'a, 'b> {
    exclusive: &'a mut Exclusive<'b>,
    /// The session of the client whose command asks.
    own: Option<Loan<'a>>,
    /// Excludes each [`StillBusy`].
    _busy: Option<RecursiveRwLockWriteGuard<'a, usize>>,
}

impl<'b> Everyone<'_, 'b> {
    /// Waits for exclusive access and runs `work`. The calling thread uses no session: if it did, it would be active
    /// itself, and wait for itself.
    pub fn run<R>(member: &mut Member, work: impl FnOnce(&mut Everyone<'_, '_>) -> R) -> R {
        member.exclusively(|exclusive| work(&mut Everyone { exclusive, own: None, _busy: None }))
    }

    /// The proof of exclusive access.
    pub fn exclusive(&mut self) -> &mut Exclusive<'b> {
        self.exclusive
    }

    pub fn session<'s>(&'s mut self, client: &'s Client) -> SessionMut<'s> {
        let (session, _) = self.split(client);
        session
    }

    /// The session of a client, together with the keyspace.
    ///
    /// # Panics
    /// If the session is in use by a command further up the stack.
    pub fn split<'s>(&'s mut self, client: &'s Client) -> (SessionMut<'s>, &'s mut Exclusive<'b>) {
        let cell = &client.cell;
        let session = match &mut self.own {
            Some(own) if std::ptr::eq(own.session.cell, cell) => own.session.reborrow(),
            _ => {
                assert!(!cell.owner.is_private(), "another thread uses this session without exclusive access");
                // SAFETY: all other threads are quiet and have no `StillBusy`, so none of them uses a session. This thread
                // uses only sessions that were lent, and the one that borrows this token.
                unsafe { cell.get_unlent() }
            }
        };
        (session, self.exclusive)
    }
}

/// Access to the sessions of one network thread while a busy script keeps the thread waiting.
pub struct Neighbours<'a> {
    owner: Owner,
    _own: Option<Loan<'a>>,
}

impl Neighbours<'_> {
    /// The session of a client; `None` if it is in use by the script.
    pub fn session<'s>(&'s mut self, client: &'s Client) -> Option<SessionMut<'s>> {
        let cell = &client.cell;
        assert!(cell.owner == self.owner, "the client belongs to another thread");
        if cell.is_lent.load(Ordering::Relaxed) {
            return None;
        }
        // SAFETY: this thread owns the client. `Presence::neighbours` and `SessionMut::neighbours` explain why no other
        // thread has exclusive access. This thread uses only sessions that were lent, and the one that borrows this
        // token.
        Some(unsafe { cell.get() })
    }
}

/// Proof that a script is busy. The script's end waits until it is dropped.
pub struct StillBusy {
    _busy: ArcRwLockReadGuard<RawRwLockRecursive, usize>,
}

impl StillBusy {
    /// # Safety
    /// `busy` is the number of this server's busy scripts. The thread of each one is active or has exclusive access.
    pub unsafe fn of(busy: &Arc<RecursiveRwLock<usize>>) -> Option<StillBusy> {
        // This lock doesn't queue readers behind a waiting writer: the thread of the busy script also serves its clients this way.
        let busy = busy.read_arc();
        (*busy > 0).then(|| StillBusy { _busy: busy })
    }
}

/// A network thread's membership in the keyspace, and its access to the sessions of its own clients.
pub struct Presence {
    member: Member,
    owner: Owner,
    /// `owner` while the thread is active, otherwise [`Owner::NONE`].
    active_owner: Owner,
    /// Set while the thread is quiet and may still use its sessions.
    busy_script: Option<StillBusy>,
}

impl Presence {
    pub fn new(member: Member) -> Presence {
        Presence { member, owner: Owner::new(), active_owner: Owner::NONE, busy_script: None }
    }

    /// The owner of the clients whose sessions this thread can use.
    pub fn owner(&self) -> Owner {
        self.owner
    }

    /// # Panics
    /// If the thread is quiet, or doesn't own the client.
    #[inline]
    pub fn session<'s>(&'s mut self, client: &'s Client) -> SessionMut<'s> {
        if client.cell.owner != self.active_owner {
            self.check_quiet_use(client);
        }
        // SAFETY: only this thread has this token. It is active, so no other thread has exclusive access; or a busy
        // script excludes that, see `Presence::stay_quiet_holding`. The session borrows the token until it is not used any
        // more.
        unsafe { client.cell.get() }
    }

    #[cold]
    fn check_quiet_use(&self, client: &Client) {
        assert!(self.busy_script.is_some() && client.cell.owner == self.owner, "a quiet thread uses no session");
    }

    /// The session of a client, together with the keyspace.
    ///
    /// # Panics
    /// If the thread is quiet, or doesn't own the client.
    #[inline]
    pub fn split<'s>(&'s mut self, client: &'s Client) -> (SessionMut<'s>, &'s mut Locker) {
        assert!(client.cell.owner == self.active_owner, "a quiet thread uses neither sessions nor keys");
        // SAFETY: as in `Presence::session`. The `Locker` can't make the thread quiet.
        (unsafe { client.cell.get() }, &mut self.member)
    }

    /// # Panics
    /// If the thread is quiet.
    #[inline]
    pub fn locker(&mut self) -> &mut Locker {
        assert!(self.active_owner != Owner::NONE, "a quiet thread uses no keys");
        &mut self.member
    }

    /// Whether another thread wants exclusive access.
    #[inline]
    pub fn is_in_the_way(&self) -> bool {
        self.member.is_in_the_way()
    }

    /// Becomes active, so that the thread may use keys and sessions. Returns false, still quiet, if another thread has
    /// had exclusive access for `timeout`.
    #[inline]
    pub fn enter_within(&mut self, timeout: Duration) -> bool {
        self.busy_script = None;
        let has_entered = self.member.enter_within(timeout);
        self.active_owner = if has_entered { self.owner } else { Owner::NONE };
        has_entered
    }

    /// Becomes quiet.
    #[inline]
    pub fn leave(&mut self) {
        self.active_owner = Owner::NONE;
        self.busy_script = None;
        self.member.leave();
    }

    /// Lets a quiet thread use its sessions for as long as a script is busy, or until it becomes active.
    ///
    /// The script stays busy for as long as `busy` lives, so no thread but its own can have exclusive access. That one
    /// reaches other sessions only through [`SessionMut::everyone`], which waits for the end of `busy`.
    pub fn stay_quiet_holding(&mut self, busy: StillBusy) {
        assert!(self.active_owner == Owner::NONE, "an active thread needs no busy script");
        self.busy_script = Some(busy);
    }

    /// The sessions of all clients of this thread, while it is quiet beside a busy script.
    pub fn neighbours(&mut self) -> Neighbours<'_> {
        assert!(self.busy_script.is_some(), "a quiet thread uses no session");
        Neighbours { owner: self.owner, _own: None }
    }

    /// Runs `work` with exclusive access. Afterwards the thread is active, and no other thread has had exclusive access
    /// in between. While it waits, it calls `gives_up` regularly. If that returns true, the result is `None` and the
    /// thread is quiet.
    pub fn exclusively_unless<R>(
        &mut self,
        gives_up: impl Fn() -> bool,
        work: impl FnOnce(&mut Everyone<'_, '_>) -> R,
    ) -> Option<R> {
        self.leave();
        let result = self.member.exclusively_and_stay_unless(gives_up, |exclusive| {
            work(&mut Everyone { exclusive, own: None, _busy: None })
        });
        self.active_owner = if result.is_some() { self.owner } else { Owner::NONE };
        result
    }
}

/// A client that only its holder knows: it runs the commands of an append-only file.
pub struct Private {
    client: Arc<Client>,
}

impl Private {
    pub fn new(session: Session) -> Private {
        let owner = Owner(Owner::new().0 | Owner::PRIVATE);
        let worker = 0;
        Private { client: Client::new(ClientId(0), worker, owner, session) }
    }

    pub fn session(&mut self) -> SessionMut<'_> {
        let (_, session) = self.split();
        session
    }

    pub fn split(&mut self) -> (&Arc<Client>, SessionMut<'_>) {
        // SAFETY: only this token gives access to the session, and the session borrows it.
        (&self.client, unsafe { self.client.cell.get() })
    }
}
