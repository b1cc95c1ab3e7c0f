//! Runs `quorate dashboard`, asks it over HTTP, and examines its page in a browser.

use std::net::SocketAddr;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::browser::Browser;
use crate::{Process, await_that, free_port, http, quorate, repository};

/// The token of each dashboard with `--actions`.
pub const TOKEN: &str = "a token for tests";

/// A dashboard. It ends with the test.
///
/// # Panics
/// All functions that return no `Option` panic if it does not answer with text. Those that wait panic after 60 s.
#[derive(Debug)]
pub struct Dashboard {
    _process: Process,
    port: u16,
}

impl Dashboard {
    /// Starts a dashboard for these nodes, and waits until it answers.
    pub fn watch(addresses: &[SocketAddr], options: &[&str]) -> Dashboard {
        // Nodes on a busy machine may answer late.
        Dashboard::watch_with(addresses, &[&["--timeout", "8000"], options].concat(), None)
    }

    /// Like [`Dashboard::watch`], with the default time limit, and with a password for the nodes.
    pub fn watch_with(addresses: &[SocketAddr], options: &[&str], password: Option<&str>) -> Dashboard {
        let port = free_port();
        let list = Vec::from_iter(addresses.iter().map(SocketAddr::to_string));
        let mut command = quorate(&format!("dashboard --watch {} --listen 127.0.0.1:{port}", list.join(",")));
        command.env("QUORATE_DASHBOARD_TOKEN", TOKEN).envs(password.map(|password| ("QUORATE_AUTH", password)));
        let dashboard = Dashboard { _process: Process::start(command.args(options).stdout(Stdio::null())), port };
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
    pub fn get(&self, path: &str, host: &str) -> (u16, String, String) {
        let answer = http::send(self.port, &format!("GET {path}"), &format!("Host: {host}"), "");
        let answer = answer.expect("the dashboard answers");
        let head = format!("{:?}", answer.headers());
        let (status, text) = http::read(answer).expect("the answer is text");
        (status, head, text)
    }

    /// Sends a POST request with these header lines.
    pub fn post(&self, path: &str, body: &Value, headers: &str) -> (u16, Value) {
        let answer = http::send(self.port, &format!("POST {path}"), headers, &body.to_string());
        let (status, text) = answer.and_then(http::read).expect("the dashboard answers");
        (status, serde_json::from_str(&text).unwrap_or_default())
    }

    /// Sends a POST request as the dashboard's own page does, with the token.
    pub fn order(&self, path: &str, body: &Value) -> (u16, Value) {
        let origin = format!("Origin: http://127.0.0.1:{}", self.port);
        let kind = "Content-Type: application/json";
        self.post(path, body, &format!("{kind}\r\n{origin}\r\nAuthorization: Bearer {TOKEN}\r\n"))
    }

    /// The answer to a GET request as JSON; `None` if there is none.
    pub fn json(&self, path: &str) -> Option<Value> {
        http::json(self.port, path)
    }

    pub fn state(&self) -> Option<Value> {
        self.json("/api/state")
    }

    /// Waits until its state fits.
    #[track_caller]
    pub fn await_state(&self, what: &str, mut fits: impl FnMut(&Value) -> bool) {
        await_that(what, || fits(&self.state().expect("the dashboard answers")));
    }

    /// Waits until the deployment has a problem with this text.
    pub fn await_problem(&self, text: &str) {
        self.await_state(text, |state| state["problems"].to_string().contains(text));
    }

    /// Waits until the deployment is healthy, and `count` nodes answer.
    pub fn await_healthy(&self, count: usize) {
        self.await_state("all nodes are healthy", |state| state["verdict"] == "healthy" && count_up(state) == count);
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
        self.await_state("the job is done", |state| {
            let mut jobs = state["jobs"].as_array().into_iter().flatten();
            let job = jobs.find(|one| one["job"] == plan["plan"]).expect("the job is shown");
            assert_ne!(job["state"], "failed", "{job}");
            job["state"] == "done"
        });
    }
}

/// Number of nodes that answer, in the JSON of the dashboard or of `quorate status`.
pub fn count_up(state: &Value) -> usize {
    state["nodes"].as_array().into_iter().flatten().filter(|node| node["state"] == "up").count()
}

/// Steps on the dashboard's page. Those that wait panic after 90 s.
impl Browser {
    /// Like [`Dashboard::watch`] for one node, and opens the page.
    pub fn watch(&self, address: SocketAddr, options: &[&str]) -> Dashboard {
        let dashboard = Dashboard::watch(&[address], options);
        self.open(&dashboard.url());
        dashboard
    }

    /// Waits for an element, and clicks it.
    pub fn click(&self, selector: &str) {
        self.await_that(&format!("const found = document.querySelector({selector:?}); found?.click(); return !!found"));
    }

    pub fn await_count(&self, selector: &str, count: usize) {
        self.await_that(&format!("return document.querySelectorAll({selector:?}).length === {count}"));
    }

    pub fn await_text(&self, selector: &str, part: &str) {
        self.await_that(&format!("return document.querySelector({selector:?})?.textContent.includes({})", json!(part)));
    }

    /// Waits for a field, fills it in, and submits its form.
    pub fn submit(&self, selector: &str, value: &str) {
        let field = format!("document.querySelector({selector:?})");
        self.await_that(&format!("return {field}"));
        self.run(&format!("const field = {field}; field.value = {}; field.form.requestSubmit()", json!(value)));
    }

    /// Waits until the page fits the width and a script returns a true value: on a phone, and then in the window. Saves a picture
    /// of each.
    pub fn await_at_both_widths(&self, script: &str, picture: &str) {
        let script =
            format!("const page = document.documentElement; if (page.scrollWidth <= page.clientWidth) {{ {script} }}");
        self.emulate_phone();
        self.await_that(&script);
        self.save_picture(&format!("{picture}-phone.png"));
        self.end_emulation();
        self.await_that(&script);
        self.save_picture(&format!("{picture}.png"));
    }

    /// Saves a picture, and requires that the page has no barriers.
    #[track_caller]
    pub fn examine(&self, picture: &str) {
        self.save_picture(picture);
        self.require_no_barriers();
    }

    /// Saves a screenshot in `target/dashboard`.
    pub fn save_picture(&self, name: &str) {
        let place = repository("target/dashboard");
        std::fs::create_dir_all(&place).expect("the directory can be created");
        self.save_screenshot(&place.join(name));
    }

    /// Panics if axe-core finds a serious problem for people with disabilities. Without axe-core, it prints a line.
    #[track_caller]
    pub fn require_no_barriers(&self) {
        let Ok(axe) = std::fs::read_to_string(crate::peers::installed("node/node_modules/axe-core/axe.min.js")) else {
            return quorate_stdx::skip_without("axe-core");
        };
        self.run(&axe);
        let found = self.run(
            "return axe.run(document).then(found => found.violations.filter(one => ['serious', 'critical'].includes(one.impact))
                .map(one => `${one.id}: ${one.nodes.map(node => node.html).slice(0, 3).join(' ')}`))",
        );
        assert_eq!(found, json!([]));
    }
}
