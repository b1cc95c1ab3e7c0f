//! `quorate top`: shows a deployment live in a terminal, from the same data as `quorate status` and the dashboard.
//!
//! ```text
//!  nodes ◄──► Watch ──► Scene ──► draw ──► the terminal
//!                         ▲
//!  keys ──► UiState ──────┘   (open page, selection and order)
//! ```
//!
//! `UiState` holds the state that keys change, and knows no terminal. `draw` is a pure function of this state and of the scene. Only
//! `terminal` uses the terminal, and restores it however the program ends.

mod draw;
mod rows;
mod terminal;
mod ui_state;

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_access::{TARGET_HELP, Target};
use ratatui::crossterm::event::{self, Event};
use tokio::signal::unix::SignalKind;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::Instant;

use self::draw::Scene;
use self::terminal::FullScreen;
use self::ui_state::{KeyAction, UiState};
use crate::history::History;
use crate::local::RosterDirectory;
use crate::options::NodeOptions;
use crate::signals;
use crate::watch::Watch;

/// The time between two samples, and the longest time between two drawings.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two drawings.
const SHORTEST_DRAW_PAUSE: Duration = Duration::from_millis(100);
/// After a signal, the exit status is this plus the signal's number.
const SIGNALLED: u8 = 128;

#[derive(clap::Parser)]
#[command(
    name = "quorate top",
    about = "Show a deployment live in the terminal",
    after_help = "Keys:\n  \
                  arrows, j, k  select a line\n  \
                  Enter         open a node, or explain a failover\n  \
                  Esc           go back\n  \
                  Tab           show the events\n  \
                  <, >          sort by another column\n  \
                  r             reverse the order\n  \
                  /             filter the nodes\n  \
                  ?             show all keys\n  \
                  q             quit\n\n\
                  Examples:\n  \
                  quorate top shop                      the deployment of quorate init shop\n  \
                  quorate top                           the deployment that quorate up started in this directory\n  \
                  quorate top 127.0.0.1:6379            any server, Sentinel or cluster node will do\n  \
                  quorate top db1:26379 db2:26379       several addresses, in case some nodes are down\n  \
                  quorate top --sort lag db1:6379       largest replication lag first"
)]
pub(crate) struct Options {
    #[arg(value_name = "TARGET", help = format!("{TARGET_HELP} Default: that of quorate up."))]
    nodes: Vec<Target>,
    /// Order of the nodes.
    #[arg(long, value_enum, default_value_t = ui_state::Sort::Topology)]
    sort: ui_state::Sort,
    #[command(flatten)]
    directory: RosterDirectory,
    #[command(flatten)]
    access: NodeOptions,
}

pub(crate) async fn show(options: Options) -> Result<u8> {
    let (target, roster) = options.directory.locate(&options.nodes)?;
    ensure!(terminal::is_terminal(), "standard input and output must be a terminal; use quorate status instead");
    let mut watch = Watch::following(&target, roster, options.access.login(&target)?).with_records();
    let login_words = &options.access.login.words(&target);
    let mut history = History::default();
    let mut ui = UiState::new(options.sort);
    let mut ended =
        signals::catch(&[SignalKind::terminate(), SignalKind::hangup(), SignalKind::interrupt(), SignalKind::quit()])?;
    let mut screen = FullScreen::enter()?;
    let mut keys = keys();
    let mut drawn = None::<Instant>;
    let mut sampled = Instant::now();
    loop {
        let age = drawn.map_or(SAMPLE_INTERVAL, |drawn| drawn.elapsed());
        let is_sample = sampled.elapsed() >= SAMPLE_INTERVAL;
        if is_sample {
            sampled = Instant::now();
            history.add(watch.now().unix, watch.explorer().topology());
        }
        if age >= SHORTEST_DRAW_PAUSE {
            let scene = Scene { explorer: watch.explorer(), history: &history, now: watch.now().unix, login_words };
            screen.draw(|frame| draw::draw(frame, &mut ui, &scene))?;
            drawn = Some(Instant::now());
        }
        let due = drawn.unwrap_or(sampled) + if ui.take_change() { SHORTEST_DRAW_PAUSE } else { SAMPLE_INTERVAL };
        tokio::select! {
            () = watch.step() => {}
            () = tokio::time::sleep_until(due.min(sampled + SAMPLE_INTERVAL)) => {}
            signal = &mut ended => return Ok(SIGNALLED.saturating_add(u8::try_from(signal.as_raw_value()).unwrap_or(0))),
            event = keys.recv() => match event {
                // The terminal is gone, which counts as SIGHUP.
                None => return Ok(SIGNALLED + 1),
                Some(event) => {
                    drawn = None;
                    if let Event::Key(key) = event {
                        match ui.press(key) {
                            KeyAction::Continue => {}
                            KeyAction::Quit => return Ok(0),
                            KeyAction::Suspend => screen.suspend()?,
                        }
                    }
                }
            }
        }
    }
}

/// Keys, and changes of the terminal's size. A thread reads them, because reading from the terminal blocks.
fn keys() -> UnboundedReceiver<Event> {
    let (sender, receiver) = unbounded_channel();
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            if sender.send(event).is_err() {
                return;
            }
        }
    });
    receiver
}
