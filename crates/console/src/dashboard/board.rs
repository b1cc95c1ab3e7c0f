//! Passes the published state to HTTP requests, and their requests for actions to the loop.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use quorate_topology::{Action, Address};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};

use super::colours::Colours;
use super::directory::Directory;
use super::figures::Figures;
use super::jobs::Jobs;
use super::state::state;
use crate::history::History;
use crate::watch::Watch;

/// The number of requests that may wait; more are refused.
const REQUESTS: usize = 16;

/// A request of a client that may act. The answer is a value for the page, or the reason of a refusal.
pub(super) struct Request {
    pub(super) kind: RequestKind,
    pub(super) answer: oneshot::Sender<Result<Value, String>>,
}

pub(super) enum RequestKind {
    /// Make a plan for this action, and show it.
    Plan(Action),
    /// Carry out the plan with this number, which the client has seen.
    Perform(u64),
}

pub(super) struct Board {
    state: watch::Sender<Bytes>,
    history: RefCell<History>,
    figures: RefCell<Figures>,
    colours: RefCell<Colours>,
    directory: RefCell<Rc<Directory>>,
    /// The number of samples so far.
    samples: Cell<u64>,
    requests: mpsc::Sender<Request>,
}

impl Board {
    pub(super) fn new() -> (Rc<Board>, mpsc::Receiver<Request>) {
        let (requests, received) = mpsc::channel(REQUESTS);
        let board = Board {
            state: watch::Sender::new(Bytes::new()),
            history: RefCell::default(),
            figures: RefCell::default(),
            colours: RefCell::default(),
            directory: RefCell::default(),
            samples: Cell::new(0),
            requests,
        };
        (Rc::new(board), received)
    }

    /// Publishes the state to all readers. `is_sample` is true once a second, and adds the figures to the history.
    pub(super) fn publish(&self, watch: &Watch, jobs: &mut Jobs, may_act: bool, is_sample: bool) {
        let (topology, now) = (watch.explorer().topology(), watch.now().unix);
        if is_sample {
            self.history.borrow_mut().add(now, topology);
            self.figures.borrow_mut().add(now, topology);
            self.samples.set(self.samples.get() + 1);
        }
        let groups = topology.groups();
        *self.directory.borrow_mut() = Rc::new(Directory::of(topology, &groups));
        let mut colours = self.colours.borrow_mut();
        colours.update(&groups);
        let mut state = state(watch.explorer(), now, jobs.json(), may_act, watch.seeds());
        state["colours"] = colours.json();
        // A slow page gets only the latest state. With a counter it still notices that it has missed a sample; a flag could get lost.
        state["samples"] = json!(self.samples.get());
        self.state.send_replace(Bytes::from(state.to_string()));
    }

    pub(super) fn follow(&self) -> watch::Receiver<Bytes> {
        self.state.subscribe()
    }

    pub(super) fn history(&self) -> Value {
        self.history.borrow().json()
    }

    /// The figures of one node, or of all together. None if the range is unknown.
    pub(super) fn figures(&self, range: &str, node: Option<&Address>) -> Option<Value> {
        self.figures.borrow().json(range, node)
    }

    /// The nodes that answer at present.
    pub(super) fn directory(&self) -> Rc<Directory> {
        Rc::clone(&self.directory.borrow())
    }

    pub(super) async fn request(&self, kind: RequestKind) -> Result<Value, String> {
        let (answer, answered) = oneshot::channel();
        self.requests.try_send(Request { kind, answer }).map_err(|_| "too many requests wait; try again".to_owned())?;
        answered.await.unwrap_or_else(|_| Err("the dashboard dropped the request; try again".to_owned()))
    }
}
