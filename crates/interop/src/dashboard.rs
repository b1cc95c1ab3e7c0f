//! Runs `quorate dashboard`, asks it over HTTP, and examines its page in a browser.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use crate::browser::Browser;
use crate::http;
use crate::server::{await_that, binary, free_port};

/// The token of each dashboard with `--actions`.
pub const TOKEN: &str = "a token for tests";

/// A dashboard. It ends with the test.
#[derive(Debug)]
pub struct Dashboard {
    child: Child,
    port: u16,
}

impl Dashboard {
    /// Starts a dashboard for these nodes, and waits until it answers.
    ///
    /// # Panics
    /// If it does not answer within 60 s.
    pub fn watch(addresses: &[SocketAddr], options: &[&str]) -> Dashboard {
        let port = free_port();
        let list: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        let mut command = Command::new(binary());
        command.args(["dashboard", "--watch", &list.join(","), "--listen", &format!("127.0.0.1:{port}")]);
        // Nodes on a busy machine may answer late.
        command.args(["--timeout", "8000"]).args(options);
        command.env("QUORATE_DASHBOARD_TOKEN", TOKEN).env_remove("REDISCLI_AUTH");
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().expect("the binary can be started");
        let dashboard = Dashboard { child, port };
        await_that("the dashboard answers", || dashboard.state().is_some());
        dashboard
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}/", self.port)
    }

    /// Sends a GET request. Returns the status, the header as text, and the body.
    ///
    /// # Panics
    /// If the dashboard does not answer with text.
    pub fn get(&self, path: &str, host: &str) -> (u16, String, String) {
        let answer = http::send(self.port, &format!("GET {path}"), &format!("Host: {host}"), "");
        let answer = answer.expect("the dashboard answers");
        let head = format!("{:?}", answer.headers());
        let (status, text) = http::read(answer).expect("the answer is text");
        (status, head, text)
    }

    /// Sends a POST request with these header lines.
    ///
    /// # Panics
    /// If the dashboard does not answer.
    pub fn post(&self, path: &str, body: &Value, headers: &str) -> (u16, Value) {
        let answer = http::send(self.port, &format!("POST {path}"), headers, &body.to_string());
        let (status, text) = answer.and_then(http::read).expect("the dashboard answers");
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    /// Sends a POST request as the dashboard's own page does, with the token.
    ///
    /// # Panics
    /// If the dashboard does not answer.
    pub fn order(&self, path: &str, body: &Value) -> (u16, Value) {
        let origin = format!("Origin: http://127.0.0.1:{}", self.port);
        let kind = "Content-Type: application/json";
        self.post(path, body, &format!("{kind}\r\n{origin}\r\nAuthorization: Bearer {TOKEN}\r\n"))
    }

    /// The answer to a GET request as JSON; `None` if there is none.
    pub fn json(&self, path: &str) -> Option<Value> {
        serde_json::from_str(&http::get(self.port, path)?.1).ok()
    }

    pub fn state(&self) -> Option<Value> {
        self.json("/api/state")
    }

    /// Waits until the deployment has a problem with this text.
    ///
    /// # Panics
    /// If that takes more than 60 s.
    pub fn await_problem(&self, text: &str) {
        await_that(text, || self.state().is_some_and(|state| state["problems"].to_string().contains(text)));
    }

    /// Plans an action and carries it out. Returns when the dashboard reports that it is done.
    ///
    /// # Panics
    /// If the dashboard refuses the action, or the job fails.
    pub fn carry_out(&self, action: &Value) {
        let (status, plan) = self.order("/api/plan", action);
        assert_eq!(status, 200, "{plan}");
        let (status, job) = self.order("/api/perform", &json!({ "plan": plan["plan"] }));
        assert_eq!((status, &job["job"]), (200, &plan["plan"]), "{job}");
        await_that("the job is done", || {
            let state = self.state().expect("the dashboard answers");
            let mut jobs = state["jobs"].as_array().into_iter().flatten();
            let job = jobs.find(|one| one["job"] == plan["plan"]).expect("the job is shown");
            assert_ne!(job["state"], "failed", "{job}");
            job["state"] == "done"
        });
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        crate::crash::stop(&mut self.child, "the dashboard", String::new);
    }
}

/// The path of a screenshot, in `target/dashboard`.
///
/// # Panics
/// If the folder can't be created.
pub fn picture(name: &str) -> PathBuf {
    let place = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/dashboard");
    std::fs::create_dir_all(&place).expect("the folder can be created");
    place.join(name)
}

/// The serious problems that axe-core finds on the page for people with disabilities. Without axe-core, prints a line and
/// returns `None`.
///
/// # Panics
/// If axe-core does not run in the page.
pub fn barriers(browser: &Browser) -> Option<Vec<String>> {
    let file = crate::peers::installed("node/node_modules/axe-core/axe.min.js");
    let Ok(axe) = std::fs::read_to_string(file) else {
        quorate_stdx::skip_without("axe-core");
        return None;
    };
    browser.run(&axe);
    let found = browser.run(
        "return axe.run(document).then(found => found.violations.filter(one => ['serious', 'critical'].includes(one.impact))
            .map(one => `${one.id}: ${one.nodes.map(node => node.html).slice(0, 3).join(' ')}`))",
    );
    Some(found.as_array().expect("axe-core returns a list").iter().map(Value::to_string).collect())
}
