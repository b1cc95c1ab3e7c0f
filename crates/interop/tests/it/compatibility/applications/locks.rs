//! The code for quorate-redlock in docs/howto/locks.md, word for word.

use std::error::Error;
use std::time::Duration;

use quorate_redlock::RedLock;

pub(crate) async fn connect_locks(addresses: &[&str]) -> Result<RedLock, Box<dyn Error>> {
    let builder = RedLock::builder().nodes(addresses.iter().copied()).node_timeout(Duration::from_millis(500));
    Ok(builder.wait(Duration::from_secs(60)).fenced(true).connect().await?)
}

/// `work` gets the fencing token.
pub(crate) async fn locked(
    locks: &RedLock,
    name: &str,
    work: impl AsyncFnOnce(Option<u64>),
) -> Result<(), Box<dyn Error>> {
    let lock = locks.lock(name, Duration::from_secs(10)).await?;
    work(lock.fence()).await;
    lock.release().await;
    Ok(())
}
