//! The process and the operating system: background mode, pid file, scheduling, the out-of-memory score and
//! the supervisor.

use std::fs;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use parking_lot::Mutex;
use quorate_config::{Config, OomScore, Supervised};

use crate::os::log;

/// Added to the nice value of threads for whose work no client waits.
const MODESTY: i32 = 5;
/// The shortest time slice that Linux lets a thread request.
const SHORTEST_TURN: Duration = Duration::from_micros(100);
/// The pid file of a daemon without `pidfile`.
const DAEMON_PID_FILE: &str = "/var/run/redis.pid";

/// The text of an operating system's error as C programs print it, without the number that Rust adds.
pub fn plain(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_owned()
}

/// Logs the first line of a process. `part` is `server`, `Sentinel` or `proxy`.
pub fn name_program(part: &str) {
    log::warning(&format!("Quorate {} is starting as a {part}", crate::VERSION));
}

/// Logs the start of the process, in the lines that scripts for Redis expect.
pub fn greet() {
    log::warning("oO0OoO0OoO0Oo Redis is starting oO0OoO0OoO0Oo");
    log::warning(&format!(
        "Redis version={}, bits={}, commit=00000000, modified=0, pid={}, just started",
        crate::REDIS_VERSION,
        usize::BITS,
        std::process::id()
    ));
    if crate::executable::get().profile == "dev" {
        log::notice("This build is not optimized. For production and benchmarks, build with --release");
    }
}

/// A stream that becomes readable, with this token, when the process receives the signal.
///
/// # Errors
/// The operating system lacks a resource.
pub fn hear(signal: i32, registry: &Registry, token: Token) -> io::Result<UnixStream> {
    let (mut ours, theirs) = UnixStream::pair()?;
    signal_hook::low_level::pipe::register(signal, theirs)?;
    registry.register(&mut ours, token, Interest::READABLE)?;
    Ok(ours)
}

/// Prefers the calling thread, for which clients wait: it gets a processor as soon as it has work, even in the middle
/// of another thread's time slice. To get this, it requests the shortest time slices. Its share of processor time stays
/// the same. Linux supports this since 6.12. Threads that it starts don't inherit it.
pub fn step_forward() {
    reschedule(|attributes| {
        attributes.sched_runtime = SHORTEST_TURN.as_nanos() as u64;
        attributes.sched_flags |= libc::SCHED_FLAG_RESET_ON_FORK as u64;
    });
}

/// Lets the threads that serve clients go first if there are too few processors. The calling thread, and those that it
/// starts, do work for which no client waits. They still make progress when all processors are busy.
pub fn step_back() {
    reschedule(|attributes| {
        attributes.sched_policy = libc::SCHED_BATCH as u32;
        attributes.sched_nice = (attributes.sched_nice + MODESTY).min(19);
        // This is longer than the time slices of threads that serve clients, so that these needn't wait for the end of
        // one. It is not much longer, because a thread that takes a breather gives up the rest of its time slice.
        attributes.sched_runtime = 2 * SHORTEST_TURN.as_nanos() as u64;
    });
}

/// For long work in small pieces: between two pieces, it lets waiting threads have the processor. Without this, the
/// kernel may check for them only every few milliseconds.
pub struct Yielder(Instant);

impl Yielder {
    /// Call this when the work begins.
    pub fn begin() -> Yielder {
        Yielder(Instant::now())
    }

    /// Call this between two pieces, while the thread holds nothing that others need.
    #[inline]
    pub fn take(&mut self) {
        if self.0.elapsed() >= SHORTEST_TURN {
            std::thread::yield_now();
            self.0 = Instant::now();
        }
    }
}

/// Changes the scheduling of the calling thread, unless it already has a policy of its own. If the kernel refuses,
/// nothing changes.
fn reschedule(change: impl FnOnce(&mut libc::sched_attr)) {
    const SIZE: u32 = size_of::<libc::sched_attr>() as u32;
    // SAFETY: all fields are integers. The kernel reads and writes at most `SIZE` bytes, the size of the structure.
    unsafe {
        let mut attributes: libc::sched_attr = std::mem::zeroed();
        let known = libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, SIZE, 0) == 0;
        if known && attributes.sched_policy == libc::SCHED_OTHER as u32 {
            change(&mut attributes);
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
        }
    }
}

/// Continues in the background: the calling process exits, and its child continues without a terminal. Call this before
/// there is any other thread.
///
/// # Errors
/// There is another thread, the child can't be created, or it can't leave the terminal.
pub fn daemonize() -> io::Result<()> {
    // The allocator's thread gets its name only when it first runs.
    let begun = std::time::Instant::now();
    while has_other_threads() {
        if begun.elapsed().as_secs() >= 2 {
            return Err(io::Error::other("the process has several threads already"));
        }
        std::thread::yield_now();
    }
    // SAFETY: the process has one thread, so the child inherits no lock that another thread holds.
    match unsafe { libc::fork() } {
        -1 => return Err(io::Error::last_os_error()),
        0 => {}
        _ => std::process::exit(0),
    }
    rustix::process::setsid()?;
    let null = fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    Ok(())
}

/// Whether the calling thread is not the only one. Without the directory `/proc` it is taken to be.
fn has_other_threads() -> bool {
    let Ok(threads) = fs::read_dir("/proc/self/task") else { return false };
    // The allocator has a thread from the start, and prepares it for a fork itself.
    let is_of_allocator = |name: Vec<u8>| name.starts_with(b"jemalloc_bg");
    let names = threads.flatten().filter_map(|thread| fs::read(thread.path().join("comm")).ok());
    names.filter(|name| !is_of_allocator(name.clone())).count() > 1
}

/// The pid file that this process has written.
static PID_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

/// Writes the pid file if there must be one. Call this when the process listens. A process that exits because another
/// one already listens must not change the file of the other. An error is only logged.
pub fn write_pid_file(config: &Config) {
    let path = match &config.general.pid_file {
        Some(path) => path.as_path(),
        None if config.general.daemonize => Path::new(DAEMON_PID_FILE),
        None => return,
    };
    // The working directory may be another one when the process ends.
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if let Err(error) = fs::write(&path, pid_line()) {
        log::warning(&format!("Failed to write PID file: {}", plain(&error)));
        return;
    }
    *PID_FILE.lock() = Some(path);
    extern "C" fn at_exit() {
        // Scripts look for the reason of an exit in the last line of the log, so this writes no line.
        take_pid_file();
    }
    // SAFETY: the function takes nothing, never panics, and uses statics that need no destructor.
    unsafe { libc::atexit(at_exit) };
}

/// Removes the pid file, unless another process has written its own pid to it since.
pub fn remove_pid_file() {
    if take_pid_file() {
        log::notice("Removing the pid file.");
    }
}

/// Removes our pid file. Returns false if it didn't exist.
fn take_pid_file() -> bool {
    // Another thread may be ending the process too.
    let Some(path) = PID_FILE.try_lock().and_then(|mut path| path.take()) else { return false };
    fs::read_to_string(&path).is_ok_and(|text| text == pid_line()) && fs::remove_file(path).is_ok()
}

fn pid_line() -> String {
    format!("{}\n", std::process::id())
}

/// Sets the out-of-memory score of the process, as `oom-score-adj` says.
///
/// # Errors
/// The kernel refuses the score. A lower one needs a privilege.
pub fn set_oom_score(config: &Config, is_replica: bool) -> io::Result<()> {
    const PATH: &str = "/proc/self/oom_score_adj";
    static BEFORE: OnceLock<i32> = OnceLock::new();
    static CHANGED: std::sync::atomic::AtomicBool = std::sync::atomic::AtomicBool::new(false);
    let read = || fs::read_to_string(PATH).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0);
    let before = *BEFORE.get_or_init(read);
    let own = config.process.oom_scores[usize::from(is_replica)];
    let score = match config.process.oom_score {
        // Restore the earlier score only if this process has changed it.
        OomScore::No if !CHANGED.load(std::sync::atomic::Ordering::Relaxed) => return Ok(()),
        OomScore::No => before,
        OomScore::Relative => before.saturating_add(own),
        OomScore::Absolute => own,
    };
    fs::write(PATH, score.clamp(-1000, 1000).to_string())?;
    CHANGED.store(config.process.oom_score != OomScore::No, std::sync::atomic::Ordering::Relaxed);
    Ok(())
}

#[derive(Debug, Clone, Copy, Default)]
pub struct CpuTime {
    /// Time in the kernel.
    pub system: Duration,
    /// Time outside the kernel.
    pub user: Duration,
}

/// The processor time that this process has used, or its children that have ended.
pub fn cpu_time(children: bool) -> CpuTime {
    let who = if children { libc::RUSAGE_CHILDREN } else { libc::RUSAGE_SELF };
    let mut usage = std::mem::MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the pointer is to a structure of the right type, and zeros are a valid value of it if the call fails.
    let usage = unsafe {
        libc::getrusage(who, usage.as_mut_ptr());
        usage.assume_init()
    };
    let duration =
        |time: libc::timeval| Duration::from_secs(time.tv_sec as u64) + Duration::from_micros(time.tv_usec as u64);
    CpuTime { system: duration(usage.ru_stime), user: duration(usage.ru_utime) }
}

/// How long a reading of CPU time may be reused. Each is a system call, and the kernel's own figures lag by up to a tick.
pub const CPU_TIME_LASTS: Duration = Duration::from_millis(1);

/// The CPU time of this process, read at most [`CPU_TIME_LASTS`] ago.
pub fn recent_cpu_time() -> CpuTime {
    struct Reading {
        at: Instant,
        time: CpuTime,
    }
    static LAST: Mutex<Option<Reading>> = Mutex::new(None);

    let mut last = LAST.lock();
    if let Some(reading) = &*last
        && reading.at.elapsed() < CPU_TIME_LASTS
    {
        return reading.time;
    }
    last.insert(Reading { at: Instant::now(), time: cpu_time(false) }).time
}

/// The same, in and outside of the kernel together.
pub fn processor_time() -> Duration {
    let CpuTime { system, user } = recent_cpu_time();
    system + user
}

/// Resident set size of this process in bytes.
pub fn resident_bytes() -> u64 {
    let text = fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: u64 = text.split(' ').nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * rustix::param::page_size() as u64
}

/// Total memory of the machine in bytes.
pub fn system_memory() -> u64 {
    static TOTAL: OnceLock<u64> = OnceLock::new();
    *TOTAL.get_or_init(|| {
        let info = rustix::system::sysinfo();
        info.totalram as u64 * u64::from(info.mem_unit)
    })
}

/// The program that started this process and waits for its notifications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervisor {
    None,
    Systemd,
    Upstart,
}

static SUPERVISOR: OnceLock<Supervisor> = OnceLock::new();

impl Supervisor {
    /// Finds the supervisor from the configuration and the environment, and remembers it for [`notify`].
    pub fn find(configured: Supervised) -> Supervisor {
        let has = |name| std::env::var_os(name).is_some();
        let found = match configured {
            Supervised::No => Supervisor::None,
            Supervised::Systemd => Supervisor::Systemd,
            Supervised::Upstart => Supervisor::Upstart,
            Supervised::Auto if has("UPSTART_JOB") => Supervisor::Upstart,
            Supervised::Auto if has("NOTIFY_SOCKET") => Supervisor::Systemd,
            Supervised::Auto => Supervisor::None,
        };
        *SUPERVISOR.get_or_init(|| found)
    }

    /// The supervisor that was found at the start.
    pub fn current() -> Supervisor {
        SUPERVISOR.get().copied().unwrap_or(Supervisor::None)
    }

    /// The name in INFO.
    pub fn word(self) -> &'static str {
        match self {
            Supervisor::None => "no",
            Supervisor::Systemd => "systemd",
            Supervisor::Upstart => "upstart",
        }
    }
}

/// Sends a message to systemd, in the format of sd_notify(3). Does nothing without systemd.
pub fn notify(message: &str) {
    if Supervisor::current() != Supervisor::Systemd {
        return;
    }
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else {
        log::warning("systemd supervision error: NOTIFY_SOCKET not found!");
        return;
    };
    let address = match name.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        path => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(path)),
    };
    let sent = address.and_then(|address| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address));
    if let Err(error) = sent {
        log::warning(&format!("systemd supervision error: {}", plain(&error)));
    }
}

/// Gives the start or the shutdown five more minutes before systemd kills the process. Call it whenever a load or a save has made
/// progress, so that a hung disk still ends in a timeout.
pub fn extend_timeout() {
    static SENT_AT: Mutex<Option<Instant>> = Mutex::new(None);
    if Supervisor::current() != Supervisor::Systemd {
        return;
    }
    let mut sent_at = SENT_AT.lock();
    if sent_at.is_none_or(|at| at.elapsed() >= Duration::from_secs(1)) {
        *sent_at = Some(Instant::now());
        notify("EXTEND_TIMEOUT_USEC=300000000");
    }
}

/// Tells upstart that the process is ready: the process stops itself, and upstart continues it.
pub fn stop_for_upstart() {
    if Supervisor::current() == Supervisor::Upstart {
        log::notice("supervised by upstart, will stop to signal readiness");
        // If the signal can't be sent, nothing can be done.
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::STOP);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_with_several_threads_does_not_fork() {
        let (stay, told) = std::sync::mpsc::channel::<()>();
        let other = std::thread::spawn(move || told.recv());
        assert!(has_other_threads());
        drop(stay);
        assert!(other.join().unwrap().is_err());
    }

    #[test]
    fn a_pid_file_is_written_and_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pid");
        let lines = format!("pidfile {}", path.display());
        let sources = [quorate_config::Source::Text(lines.into_bytes())];
        let config = quorate_config::load(quorate_config::Mode::Server, &sources).unwrap().config;
        write_pid_file(&config);
        assert_eq!(fs::read_to_string(&path).unwrap(), format!("{}\n", std::process::id()));
        remove_pid_file();
        assert!(!path.exists());
        write_pid_file(&config);
        fs::write(&path, "1\n").unwrap();
        remove_pid_file();
        assert_eq!(fs::read_to_string(&path).unwrap(), "1\n", "another process has written it since");
    }

    #[test]
    fn an_error_is_worded_without_its_number() {
        assert_eq!(plain(&io::Error::from_raw_os_error(libc::ENOENT)), "No such file or directory");
    }
}
