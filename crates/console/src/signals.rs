//! Catches the signals that end a command.

use std::io;

use futures_util::FutureExt as _;
use futures_util::future::select_all;
use tokio::signal::unix::{SignalKind, signal};

/// Ctrl+C and SIGTERM.
pub(crate) const INTERRUPTIONS: &[SignalKind] = &[SignalKind::interrupt(), SignalKind::terminate()];

/// Catches these signals from now on. The future gives the first one that arrives.
pub(crate) fn catch(kinds: &[SignalKind]) -> io::Result<impl Future<Output = SignalKind> + Unpin + use<>> {
    let arrival = |&kind| signal(kind).map(|mut signal| Box::pin(async move { signal.recv().map(|_| kind).await }));
    Ok(select_all(kinds.iter().map(arrival).collect::<io::Result<Vec<_>>>()?).map(|(kind, ..)| kind))
}
