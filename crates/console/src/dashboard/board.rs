//! Passes the published state to HTTP requests, and their requests for actions to the loop.

use std::cell::{Ref, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use quorate_topology::Action;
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

/// All that the board remembers between two publications.
#[derive(Default)]
pub(super) struct Records {
    pub(super) history: History,
    pub(super) figures: Figures,
    colours: Colours,
    /// The nodes that answer at present.
    pub(super) directory: Rc<Directory>,
    /// The number of samples so far.
    samples: u64,
}

pub(super) struct Board {
    state: watch::Sender<Bytes>,
    records: RefCell<Records>,
    requests: mpsc::Sender<Request>,
    login_words: Vec<String>,
}

impl Board {
    pub(super) fn new(login_words: Vec<String>) -> (Rc<Board>, mpsc::Receiver<Request>) {
        let (requests, received) = mpsc::channel(REQUESTS);
        (
            Rc::new(Board { state: watch::Sender::default(), records: RefCell::default(), requests, login_words }),
            received,
        )
    }

    /// Publishes the state to all readers. `is_sample` is true once a second, and adds the figures to the history.
    pub(super) fn publish(&self, watch: &Watch, jobs: &mut Jobs, may_act: bool, is_sample: bool) {
        let topology = watch.explorer().topology();
        let now = watch.now().unix;
        let Records { history, figures, colours, directory, samples } = &mut *self.records.borrow_mut();
        if is_sample {
            history.add(now, topology);
            figures.add(now, topology);
            *samples += 1;
        }
        let groups = topology.groups();
        *directory = Rc::new(Directory::of(topology, &groups));
        colours.update(&groups);
        let mut state = state(watch.explorer(), now, jobs.json(), may_act, watch.seeds());
        super::advice::complete(&mut state, &self.login_words);
        state["keys"] = json!(history.keys(topology).map(|it| json!({ "count": it.count, "current": it.is_current })));
        state["colours"] = colours.json();
        // A slow page gets only the latest state. With a counter it still notices that it has missed a sample; a flag could get lost.
        state["samples"] = json!(samples);
        self.state.send_replace(Bytes::from(state.to_string()));
    }

    pub(super) fn follow(&self) -> watch::Receiver<Bytes> {
        self.state.subscribe()
    }

    pub(super) fn records(&self) -> Ref<'_, Records> {
        self.records.borrow()
    }

    pub(super) async fn request(&self, kind: RequestKind) -> Result<Value, String> {
        let (answer, answered) = oneshot::channel();
        self.requests.try_send(Request { kind, answer }).map_err(|_| "too many requests wait; try again".to_owned())?;
        answered.await.unwrap_or_else(|_| Err("the dashboard dropped the request; try again".to_owned()))
    }
}
