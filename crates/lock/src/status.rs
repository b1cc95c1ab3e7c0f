//! `quorate lock status`: prints the answer of each server in a table.

use std::process::ExitCode;

use quorate_redlock::{Fault, NodeView, quorum};
use quorate_stdx::printable::line;
use serde_json::{Value, json};

use crate::{NOT_ACQUIRED, Outcome, Status};

/// Prints the table. Succeeds if a majority names the same holder, so that scripts can test whether the lock is held.
pub(crate) async fn show(status: &Status) -> Outcome {
    let redlock = status.nodes.lock(&status.resource)?;
    let mut views = redlock.inspect(&status.resource).await;
    let heard = views.iter().filter(|server| server.view != Err(Fault::Silent)).count();
    if heard < quorum(views.len()) {
        // Connecting may take longer than a look waits, and a held lock would seem free. The second look shows any faults.
        let _ = redlock.check().await;
        views = redlock.inspect(&status.resource).await;
    }
    let holder = holder(&views);
    if status.json {
        let servers = Vec::from_iter(views.iter().map(server_as_json));
        println!("{}", json!({ "resource": status.resource, "holder": holder, "servers": servers }));
    } else {
        print!("{}", table(&views));
        match &holder {
            Some(token) => println!("{} is held by {}", status.resource, line(token)),
            None => println!("{}: no majority of the servers names the same holder", status.resource),
        }
    }
    Ok(if holder.is_some() { ExitCode::SUCCESS } else { ExitCode::from(NOT_ACQUIRED) })
}

fn server_as_json(server: &NodeView) -> Value {
    match &server.view {
        Ok(view) => {
            let ttl_ms = view.ttl.map(|ttl| ttl.as_millis());
            json!({ "address": server.address, "holder": view.token, "ttl_ms": ttl_ms, "fence": view.fence })
        }
        Err(fault) => json!({ "address": server.address, "fault": fault.to_string() }),
    }
}

fn table(views: &[NodeView]) -> String {
    let mut rows = vec![["server", "holder", "TTL", "fencing counter"].map(str::to_owned)];
    for NodeView { address, view } in views {
        rows.push(match view {
            Ok(view) => {
                let ttl = match (view.ttl, &view.token) {
                    (Some(ttl), _) => format!("{:.3} s", ttl.as_secs_f64()),
                    (None, Some(_)) => "none".to_owned(),
                    (None, None) => "-".to_owned(),
                };
                let or_nothing = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
                let fence = or_nothing(view.fence.map(|fence| fence.to_string()));
                [address.clone(), or_nothing(view.token.as_deref().map(|token| line(token).into_owned())), ttl, fence]
            }
            Err(fault) => [address.clone(), line(&fault.to_string()).into_owned(), String::new(), String::new()],
        });
    }
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let [x, y, z] = [0, 1, 2].map(width);
    let aligned = |[a, b, c, d]: &[String; 4]| format!("{a:x$}  {b:y$}  {c:z$}  {d}").trim_end().to_owned() + "\n";
    rows.iter().map(aligned).collect()
}

/// The token that a majority of the servers reports.
fn holder(views: &[NodeView]) -> Option<String> {
    let tokens: Vec<&String> = views.iter().filter_map(|node| node.view.as_ref().ok()?.token.as_ref()).collect();
    let is_majority = |token: &&&String| tokens.iter().filter(|other| other == token).count() >= quorum(views.len());
    tokens.iter().find(is_majority).map(|token| (*token).clone())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_redlock::ResourceView;

    use super::*;

    #[test]
    fn the_table_has_a_line_for_each_server() {
        let held = |token: &str| ResourceView {
            token: Some(token.into()),
            ttl: Some(Duration::from_millis(1500)),
            fence: Some(7),
        };
        let views = [Ok(held("t")), Ok(held("t")), Ok(ResourceView::default()), Err(Fault::Silent)];
        let views: Vec<NodeView> =
            views.into_iter().enumerate().map(|(n, view)| NodeView { address: format!("h:{n}"), view }).collect();
        assert_eq!(
            table(&views),
            "server  holder             TTL      fencing counter\nh:0     t                  1.500 s  7\n\
             h:1     t                  1.500 s  7\nh:2     -                  -        -\nh:3     no answer in time\n"
        );
        assert_eq!(holder(&views), None);
        assert_eq!(holder(&views[..3]), Some("t".into()));
    }
}
