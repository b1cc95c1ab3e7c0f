//! The servers and Sentinels of a deployment as Kubernetes lists them: those that should run, and those that do.

use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::Value;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Component {
    Server,
    Sentinel,
}

impl Component {
    pub(crate) fn port(self) -> u16 {
        match self {
            Component::Server => 6379,
            Component::Sentinel => 26379,
        }
    }

    fn label(object: &Value) -> Option<&str> {
        object["metadata"]["labels"]["app.kubernetes.io/component"].as_str()
    }

    /// `None` for the other parts of a release, such as its backup.
    fn of(object: &Value) -> Option<Component> {
        match Component::label(object)? {
            "server" => Some(Component::Server),
            "sentinel" => Some(Component::Sentinel),
            _ => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Roster {
    pub(crate) sets: Vec<StatefulSet>,
    pub(crate) pods: Vec<Member>,
}

#[derive(Debug, Clone)]
pub(crate) struct StatefulSet {
    pub(crate) name: String,
    pub(crate) component: Component,
    /// 0 while the StatefulSet is being deleted.
    pub(crate) replicas: u64,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) component: Component,
    pub(crate) ip: Option<IpAddr>,
    pub(crate) is_ready: bool,
    /// The last change of `is_ready`, or the creation of the pod.
    pub(crate) since: Timestamp,
    /// When the pod was told to end, in whole seconds.
    pub(crate) deleted: Option<Timestamp>,
    /// The time from `deleted` until the kubelet kills it. A deletion may allow less than the pod's specification.
    pub(crate) grace: Option<Duration>,
}

impl Roster {
    /// Reads the two lists of the API. `None` if either has another form.
    pub(crate) fn read(sets: &Value, pods: &Value) -> Option<Roster> {
        // A set without the label is unreadable. To leave it out could mean that no pods are wanted.
        let is_other_part = |set: &Value| Component::label(set).is_some() && Component::of(set).is_none();
        let sets = sets["items"].as_array()?.iter().filter(|set| !is_other_part(set));
        let sets = sets.map(StatefulSet::read).collect::<Option<_>>()?;
        let pods = pods["items"].as_array()?.iter().filter(|pod| Component::of(pod).is_some());
        Some(Roster { sets, pods: pods.map(Member::read).collect::<Option<_>>()? })
    }

    /// The names of the pods that should run.
    pub(crate) fn wanted(&self, component: Component) -> impl Iterator<Item = String> {
        let sets = self.sets.iter().filter(move |set| set.component == component);
        sets.flat_map(|set| (0..set.replicas).map(|ordinal| format!("{}-{ordinal}", set.name)))
    }

    pub(crate) fn pod(&self, name: &str) -> Option<&Member> {
        self.pods.iter().find(|pod| pod.name == name)
    }
}

impl StatefulSet {
    fn read(set: &Value) -> Option<StatefulSet> {
        let replicas =
            if set["metadata"]["deletionTimestamp"].is_null() { set["spec"]["replicas"].as_u64()? } else { 0 };
        Some(StatefulSet {
            name: set["metadata"]["name"].as_str()?.to_owned(),
            component: Component::of(set)?,
            replicas,
        })
    }
}

impl Member {
    fn read(pod: &Value) -> Option<Member> {
        let metadata = &pod["metadata"];
        let status = &pod["status"];
        let time = |text: &Value| text.as_str()?.parse::<Timestamp>().ok();
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let ready = conditions.find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null);
        // The API names the end of the grace period.
        let grace = metadata["deletionGracePeriodSeconds"].as_u64().map(Duration::from_secs);
        Some(Member {
            name: metadata["name"].as_str()?.to_owned(),
            component: Component::of(pod)?,
            ip: status["podIP"].as_str().and_then(|ip| ip.parse().ok()),
            is_ready: ready["status"] == "True",
            since: time(&ready["lastTransitionTime"]).or_else(|| time(&metadata["creationTimestamp"]))?,
            deleted: time(&metadata["deletionTimestamp"])
                .and_then(|end| end.checked_sub(grace.unwrap_or_default()).ok()),
            grace,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_ends_from_the_beginning_of_its_grace_period_and_a_deleted_set_wants_none() {
        let object = |name: &str, component: &str| {
            let labels = json!({ "app.kubernetes.io/component": component });
            let metadata = json!({ "name": name, "labels": labels, "creationTimestamp": "1970-01-01T00:00:05Z" });
            json!({ "metadata": metadata, "spec": { "replicas": 2 } })
        };
        let mut pod = object("db-0", "server");
        let mut set = object("b", "server");
        pod["metadata"]["deletionTimestamp"] = json!("1970-01-01T01:00:09Z");
        pod["metadata"]["deletionGracePeriodSeconds"] = json!(3600);
        set["metadata"]["deletionTimestamp"] = json!("1970-01-01T00:00:09Z");
        let sets = json!({ "items": [object("db", "server"), object("db-backup", "backup"), set] });
        let roster = Roster::read(&sets, &json!({ "items": [pod, object("db-router-x", "router")] })).unwrap();
        assert_eq!(roster.wanted(Component::Server).collect::<Vec<_>>(), ["db-0", "db-1"]);
        let [pod] = &roster.pods[..] else { panic!("{roster:?}") };
        assert_eq!((pod.is_ready, pod.since.as_second(), pod.deleted.map(Timestamp::as_second)), (false, 5, Some(9)));
        assert_eq!(pod.grace, Some(Duration::from_secs(3600)));
    }
}
