//! Lets old and new pods work together while the password changes.
//!
//! A pod reads the Secret only at its start. So the first pod that ends after a change tells the running ones. First all accept the
//! new password beside their own, and then all log in with it. The old password ends with the last pod that had it.

use anyhow::Result;

use crate::pod::PRIMARY_NAME;
use crate::pod::Pod;
use crate::roster::{Component, Roster};

/// Tells all pods. Repeating it does no harm.
///
/// # Errors
/// A pod that is ready can't be told. The others may not run at all, and would start with the new password.
pub(crate) fn spread(own: &Pod, roster: &Roster, password: &str) -> Result<()> {
    let added = format!(">{password}");
    tell_all(own, roster, |_| vec![vec!["ACL", "SETUSER", "default", &added]])?;
    tell_all(own, roster, |component| match component {
        Component::Server => vec![vec!["CONFIG", "SET", "masterauth", password]],
        Component::Sentinel => vec![
            vec!["SENTINEL", "SET", PRIMARY_NAME, "auth-pass", password],
            vec!["SENTINEL", "CONFIG", "SET", "sentinel-pass", password],
        ],
    })
}

fn tell_all<'a>(own: &Pod, roster: &Roster, requests: impl Fn(Component) -> Vec<Vec<&'a str>>) -> Result<()> {
    for pod in &roster.pods {
        let Some(ip) = pod.ip else { continue };
        let tell = || {
            let mut peer = own.connect(ip, pod.component)?;
            requests(pod.component).iter().try_for_each(|words| peer.call(words).map(drop))
        };
        if let (Err(error), true) = (tell(), pod.is_ready) {
            return Err(error);
        }
    }
    Ok(())
}
