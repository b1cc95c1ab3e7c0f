//! Drives a headless Chromium, by Debian's chromedriver and the WebDriver protocol.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};

use crate::peers::has_program;
use crate::{Process, TIMEOUT, assert_in_time, await_that, free_port, http};

/// No window, and no traffic of the browser's own.
const OPTIONS: &[&str] = &[
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
];
/// Time between two polls of the page. Each takes three processes.
const POLL: Duration = Duration::from_millis(25);

/// A browser with one window. It ends with the test.
///
/// # Panics
/// All functions panic if the browser does not start, or refuses a step.
#[derive(Debug)]
pub struct Browser {
    _driver: Process,
    port: u16,
    session: String,
}

impl Browser {
    /// Starts a browser with a window of this size in pixels. Without Chromium, prints a line and returns `None`.
    pub fn start(width: u32, height: u32) -> Option<Browser> {
        // Without a graphics card, one animation keeps a processor busy.
        Browser::start_with(width, height, &["--force-prefers-reduced-motion"])
    }

    /// Like [`Browser::start`], and plays the animations of the page.
    pub fn start_animated(width: u32, height: u32) -> Option<Browser> {
        Browser::start_with(width, height, &[])
    }

    fn start_with(width: u32, height: u32, options: &[&str]) -> Option<Browser> {
        if !has_program("chromedriver") || !has_program("chromium") {
            return None;
        }
        let port = free_port();
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={port}")).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut browser = Browser { _driver: Process::start(&mut driver), port, session: String::new() };
        let is_ready = |status: Value| status["ready"] == true;
        await_that("chromedriver answers", || browser.try_ask("GET", "/status", &Value::Null).is_ok_and(is_ready));
        let window = format!("--window-size={width},{height}");
        let mut arguments = [OPTIONS, options, &[&window]].concat();
        // Chromium refuses to run its sandbox as root.
        if rustix::process::geteuid().is_root() {
            arguments.push("--no-sandbox");
        }
        let wanted = json!({ "capabilities": { "alwaysMatch": {
            "browserName": "chrome",
            "goog:loggingPrefs": { "browser": "ALL" },
            "goog:chromeOptions": { "args": arguments },
        } } });
        let session = browser.ask("POST", "/session", &wanted);
        browser.session = session["sessionId"].as_str().expect("a session has an ID").to_owned();
        Some(browser)
    }

    fn try_ask(&self, method: &str, path: &str, body: &Value) -> Result<Value, ureq::Error> {
        let answer =
            http::send(self.port, &format!("{method} {path}"), "Content-Type: application/json", &body.to_string());
        let (status, text) = http::read(answer?)?;
        let answer: Value = serde_json::from_str(&text).unwrap_or_default();
        match status {
            200 => Ok(answer["value"].clone()),
            _ => Err(std::io::Error::other(answer["value"]["message"].to_string()).into()),
        }
    }

    fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        self.try_ask(method, path, body).unwrap_or_else(|error| {
            let is_late = matches!(error, ureq::Error::Timeout(_)) || error.to_string().contains("timeout");
            assert_in_time!(!is_late, "{method} {path}: {error}");
            panic!("{method} {path}: {error}")
        })
    }

    fn tell(&self, what: &str, body: &Value) -> Value {
        self.ask("POST", &format!("/session/{}{what}", self.session), body)
    }

    pub fn open(&self, url: &str) {
        self.tell("/url", &json!({ "url": url }));
    }

    /// Runs a script in the page and returns its result. Awaits a promise.
    pub fn run(&self, script: &str) -> Value {
        self.tell("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until a script returns a true value, and returns that value.
    ///
    /// # Panics
    /// If that takes more than 90 s. The message contains the text of the page.
    pub fn await_that(&self, script: &str) -> Value {
        let start = Instant::now();
        loop {
            let value = self.run(script);
            if ![Value::Null, json!(false), json!(""), json!(0)].contains(&value) {
                return value;
            }
            let page = || self.run("return document.body.innerText");
            assert_in_time!(start.elapsed() < 3 * TIMEOUT, "timed out after 90 s waiting for {script}\n{}", page());
            std::thread::park_timeout(POLL);
        }
    }

    /// Saves a screenshot of the page as PNG, if `UPDATE_DOCS` is set. No test looks at it.
    ///
    /// # Panics
    /// If the file can't be written.
    pub fn save_screenshot(&self, path: &Path) {
        if std::env::var_os("UPDATE_DOCS").is_none() {
            return;
        }
        let picture = self.ask("GET", &format!("/session/{}/screenshot", self.session), &Value::Null);
        let picture = BASE64_STANDARD.decode(picture.as_str().unwrap_or_default()).expect("the driver sends Base64");
        std::fs::write(path, picture).expect("the screenshot can be written");
    }

    /// Emulates a phone with a screen of 390 x 844 pixels.
    pub fn emulate_phone(&self) {
        let device = json!({ "width": 390, "height": 844, "deviceScaleFactor": 2, "mobile": true });
        self.tell("/goog/cdp/execute", &json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": device }));
    }

    /// Returns to the size of the window.
    pub fn end_emulation(&self) {
        self.tell("/goog/cdp/execute", &json!({ "cmd": "Emulation.clearDeviceMetricsOverride", "params": {} }));
    }

    /// Returns the warnings and errors on the console since the last call.
    pub fn console_errors(&self) -> Vec<String> {
        let log = self.tell("/se/log", &json!({ "type": "browser" }));
        let is_bad = |line: &&Value| line["level"] == "SEVERE" || line["level"] == "WARNING";
        let lines = log.as_array().into_iter().flatten().filter(is_bad);
        lines.map(|line| line["message"].as_str().unwrap_or_default().to_owned()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Deleting the session ends the browser. Killing the driver does not.
        let _ = self.try_ask("DELETE", &format!("/session/{}", self.session), &Value::Null);
    }
}
