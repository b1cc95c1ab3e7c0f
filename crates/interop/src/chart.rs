//! Renders the Helm chart without Kubernetes.

use std::path::{Path, PathBuf};

use serde_json::Value;

pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy/helm/quorate")
}

/// Runs `helm template RELEASE OPTIONS` with our chart, and checks the result against the schemas of Kubernetes and of the Prometheus
/// Operator. Without Helm or the schemas, prints a line and returns `None`.
///
/// # Errors
/// Helm refuses the options, or a manifest does not fit its schema.
///
/// # Panics
/// If Python or Node.js can't be started.
pub fn render(release: &str, options: &[&str]) -> Option<Result<Vec<Value>, String>> {
    let mut template = crate::peers::helm(release)?;
    let output = template.arg(folder()).args(options).output().expect("Python can be started");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    if !output.status.success() {
        return Some(Err(said));
    }
    let documents: Vec<Value> = serde_json::from_slice(&output.stdout).expect("the script prints JSON");
    for monitor in documents.iter().filter(|document| document["kind"] == "ServiceMonitor") {
        let mut check = crate::peers::node("@kubernetes-models/prometheus-operator", "service_monitor.js")?;
        let output = check.arg(monitor.to_string()).output().expect("Node.js can be started");
        if !output.status.success() {
            return Some(Err(String::from_utf8_lossy(&output.stderr).into_owned()));
        }
    }
    Some(Ok(documents))
}
