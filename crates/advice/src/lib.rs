//! The commands that log lines and `quorate status` recommend.
//!
//! The text of an [`Advice`] is made from its [`Step`]s. The tests in `interop/tests/it/operations/advice.rs` provoke each kind with real
//! processes and perform these steps, and they don't compile while a kind has no test. `topology::recovery` plans the steps after an
//! outage, which depend on all servers.

#![forbid(unsafe_code)]

mod step;

use std::fmt;

pub use step::{Step, THIS_SERVER, Tool, shell_word, with_cli, with_options};

/// A way to end a problem. `entry` is the address of a node through which a tool reaches the deployment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Advice {
    RecoverMajority { entry: String },
    RecoverShard { entry: String },
    DeleteAwaitedReplica { entry: String, id: String },
    DeleteReplacedNode { entry: String, id: String },
    PromoteReplica { replica: String },
    TakeSlots { entry: String },
    FollowPrimary { id: String },
    MoveStrayKeys { entry: String },
    MeetMember { ip: String, port: u16, bus_port: u16 },
    AddUnknownNode { entry: String, node: String },
    LeadWithKeys { node: String },
    DropKeys { node: String },
    MakeOwnDeployment { directory: String },
    ReplaceOriginal { note: String },
    RenewSentinelId { votes: String },
    GoOnAlone,
    RetireVoter { voter: String },
    ResetSentinelEpoch,
    KillScript { is_function: bool },
    ClearSetAside { directory: String },
    RepairLog { directory: String, manifest: String },
    LoadUnfinishedSave { file: String, target: String },
    ForgetBackup { primaries: Vec<String>, name: String },
    ForgetLink { primaries: Vec<String>, name: String },
    OpenDeployment { primaries: Vec<String> },
}

impl Advice {
    /// The start of the sentence, which tells the operator when the steps apply.
    fn condition(&self) -> &'static str {
        match self {
            Advice::RecoverMajority { .. } => "If they are lost for good",
            Advice::RecoverShard { .. } => "If it is lost for good and no replica takes over",
            Advice::DeleteAwaitedReplica { .. } | Advice::RetireVoter { .. } => "If it is lost for good",
            Advice::DeleteReplacedNode { .. } => "If the cluster doesn't forget it",
            Advice::PromoteReplica { .. } => "If it doesn't",
            Advice::TakeSlots { .. } => "To give it slots",
            Advice::FollowPrimary { .. } => "To make it a replica",
            Advice::MoveStrayKeys { .. } => "If they are not outdated",
            Advice::MeetMember { .. } => "To join again",
            Advice::AddUnknownNode { .. } => "To add it as a replica",
            Advice::DropKeys { .. } => "To go on without these keys",
            Advice::LeadWithKeys { .. } => "To lead with them",
            Advice::MakeOwnDeployment { .. } => "For a deployment of its own with these data",
            Advice::ReplaceOriginal { .. } => "To replace that process",
            Advice::RenewSentinelId { .. } => "For a further Sentinel of the same primaries",
            Advice::GoOnAlone => "To go on with one copy",
            Advice::ResetSentinelEpoch => "To make them agree",
            Advice::KillScript { .. } => "To end it",
            Advice::ClearSetAside { .. } => "On its host",
            Advice::RepairLog { .. } => "To start without the writes from there on",
            Advice::LoadUnfinishedSave { .. } => "To load it",
            Advice::ForgetBackup { .. } => "To give the backup up, as quorate backup forget does",
            Advice::ForgetLink { .. } => "If that link is gone for good",
            Advice::OpenDeployment { .. } => "To open it as it is",
        }
    }

    pub fn steps(&self) -> Vec<Step> {
        match self {
            Advice::RecoverMajority { entry } | Advice::RecoverShard { entry } => vec![run(Tool::Recover, &[entry])],
            Advice::DeleteAwaitedReplica { entry, id } | Advice::DeleteReplacedNode { entry, id } => {
                vec![run(Tool::DeleteNode, &[entry, id])]
            }
            Advice::PromoteReplica { replica } => vec![send(replica, &["CLUSTER", "FAILOVER", "FORCE"])],
            Advice::TakeSlots { entry } => vec![run(Tool::Rebalance, &[entry])],
            Advice::FollowPrimary { id } => vec![send(THIS_SERVER, &["CLUSTER", "REPLICATE", id])],
            Advice::MoveStrayKeys { entry } => vec![run(Tool::Fix, &[entry])],
            Advice::MeetMember { ip, port, bus_port } => {
                vec![send(THIS_SERVER, &["CLUSTER", "MEET", ip, &port.to_string(), &bus_port.to_string()])]
            }
            Advice::AddUnknownNode { entry, node } => {
                // The cluster bans a forgotten ID for a while.
                vec![send(node, &["CLUSTER", "RESET", "HARD"]), run(Tool::AddNode, &[node, entry, "--replica-of"])]
            }
            Advice::DropKeys { node } => vec![Step::BackUp(node.clone()), send(node, &["FLUSHALL"])],
            Advice::LeadWithKeys { node } => {
                vec![Step::BackUp(node.clone()), stop("the other nodes"), run(Tool::Recover, &[node])]
            }
            Advice::MakeOwnDeployment { directory } => vec![run(Tool::InitFromCopy, &[directory])],
            Advice::ReplaceOriginal { note } => vec![stop("it for good"), Step::DeleteFile(note.clone())],
            Advice::RenewSentinelId { votes } => {
                vec![Step::DeleteLine("sentinel myid"), Step::DeleteFile(votes.clone())]
            }
            Advice::GoOnAlone => vec![send("the primary", &["SYNCSET", "ALONE"])],
            Advice::RetireVoter { voter } => vec![send(THIS_SERVER, &["SYNCSET", "RETIRE", voter])],
            Advice::ResetSentinelEpoch => {
                vec![stop("the Sentinel that is wrong"), Step::DeleteLine("sentinel config-epoch"), start(&[])]
            }
            Advice::KillScript { is_function: false } => vec![send(THIS_SERVER, &["SCRIPT", "KILL"])],
            Advice::KillScript { is_function: true } => vec![send(THIS_SERVER, &["FUNCTION", "KILL"])],
            Advice::ClearSetAside { directory } => vec![run(Tool::ListSetAside, &[directory]), Step::ReplayOrRemove],
            Advice::RepairLog { directory, manifest } => {
                vec![Step::CopyDirectory(directory.clone()), run(Tool::RepairLog, &[manifest])]
            }
            Advice::LoadUnfinishedSave { file, target } => vec![
                stop(THIS_SERVER),
                Step::Rename { from: file.clone(), to: target.clone() },
                start(&["appendonly no"]),
            ],
            Advice::ForgetBackup { primaries, name } | Advice::ForgetLink { primaries, name } => {
                send_to_each(primaries, &["JOURNAL", "FORGET", name])
            }
            Advice::OpenDeployment { primaries } => send_to_each(primaries, &["JOURNAL", "RELEASE"]),
        }
    }
}

/// One sentence without its full stop.
impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<String> = self.steps().iter().map(Step::to_string).collect();
        write!(f, "{}, {}", self.condition(), steps.join(", then "))
    }
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

fn run(tool: Tool, arguments: &[&str]) -> Step {
    Step::Run { tool, arguments: owned(arguments) }
}

fn send(to: &str, words: &[&str]) -> Step {
    Step::Send { to: to.to_owned(), words: owned(words) }
}

fn send_to_each(servers: &[String], words: &[&str]) -> Vec<Step> {
    servers.iter().map(|server| send(server, words)).collect()
}

fn stop(server: &str) -> Step {
    Step::Stop(server.into())
}

fn start(directives: &[&str]) -> Step {
    Step::Start { directives: owned(directives) }
}
