//! `trireme why --if-drained`: words the scheduler's prediction for each pod of a node.
//!
//! Dry runs of evictions and replacements ask delete protection, quotas, webhooks and policies. The API server's code then decides the sequence of
//! evictions: budgets recover as replacements become ready, and a pod that waits for its replacement still counts on its node. The
//! scheduler's code places the replacements one after the other, by priority, and preempts. Pods of DaemonSets and static pods stay.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use client::ObjectKey;
use drains::prediction::{DRAIN_KINDS, Evicted, Fate, Prediction, predict_drain};
use k8s_openapi::jiff::Timestamp;
use scheduler::Config;

use crate::cause::{check_name, parse_kind, printable};
use crate::dry_runs;
use crate::reader::{Access, Reader, join, require};

/// Number of equally good nodes that are named.
const NAMED_NODES: usize = 3;
/// Options with which `kubectl drain` accepts the loss of a pod without a controller, or of its data.
const LOSSES: [&str; 2] = ["--force", "--delete-emptydir-data"];

/// The prediction in words.
#[derive(serde::Serialize)]
pub(crate) struct Forecast {
    /// Predicted result of the drain, with the number of pods for each outcome.
    summary: String,
    pods: Vec<PodForecast>,
    /// Limits of the prediction, as sentences.
    notes: Vec<String>,
    /// Options that `kubectl drain` needs.
    #[serde(skip)]
    options: BTreeSet<&'static str>,
}

#[derive(serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct PodForecast {
    /// `NAMESPACE/NAME`.
    pod: String,
    text: String,
    /// The pod may block the drain, lose data, or have no running replacement afterwards.
    is_at_risk: bool,
}

/// Returns the answer for `node/NAME` or `NAME`.
pub fn describe(
    connect: &dyn Fn() -> Result<kube::Client>,
    node: &str,
    config: Option<&Path>,
    replaces_first: bool,
) -> Result<String> {
    let (kind, name) = node.split_once('/').unwrap_or(("node", node));
    let is_node = parse_kind(kind).is_ok_and(|kind| kind.name == "node");
    ensure!(is_node, "invalid --if-drained {node:?}: name a node as node/NAME");
    check_name(name)?;
    let read =
        |path: &Path| Config::read(path).with_context(|| format!("--scheduler-config {}", path.display()));
    let config = config.map(read).transpose()?.unwrap_or_default();
    Ok(predict(&Reader::connect(connect)?, name, config, replaces_first)?.render(name))
}

/// Reads the cluster, and predicts the drain of the node with this name.
pub(crate) fn predict(reader: &Reader, name: &str, config: Config, replaces_first: bool) -> Result<Forecast> {
    let mut objects = require(join(DRAIN_KINDS.map(|resource| reader.list(resource, "")))?)?;
    let exists = objects.iter().any(|own| own["kind"] == "Node" && own["metadata"]["name"] == name);
    ensure!(exists, "node/{name} does not exist");
    let unread_quotas = match reader.list(["v1", "ResourceQuota", "resourcequotas"], "")? {
        Access::Granted(quotas) => {
            objects.extend(quotas);
            None
        }
        Access::Denied(permission) => Some(format!("missing permission: {permission}")),
    };
    let caveat = config.has_extenders().then(|| "The extenders of the scheduler were not asked.".to_owned());
    let mut unchecked = BTreeMap::new();
    let admit = |pods: &[Evicted]| {
        let answers = dry_runs::run(reader, pods);
        unchecked = answers.unchecked;
        let replaced =
            Vec::from_iter(pods.iter().filter(|pod| !pod.owner.is_null()).map(|pod| pod.key.clone()));
        if !replaced.is_empty() {
            unchecked.extend(unread_quotas.map(|reason| (reason, replaced)));
        }
        answers.admissions
    };
    let predictions = predict_drain(config, objects, name, replaces_first, Timestamp::now(), admit)
        .context("cannot read an object")?;
    let mut forecast = word(&predictions, &unchecked);
    forecast.notes.extend(caveat);
    Ok(forecast)
}

impl Forecast {
    fn render(&self, node: &str) -> String {
        let width = self.pods.iter().map(|line| line.pod.len()).max().unwrap_or(0);
        let mut lines = vec![format!("node/{node}: {}", self.summary)];
        lines.extend(self.pods.iter().map(|line| format!("  {:width$}  {}", line.pod, line.text)));
        lines.extend(self.notes.iter().cloned());
        let options: String = self.options.iter().flat_map(|option| [" ", option]).collect();
        lines.push(format!("To drain it: kubectl drain {node}{options}"));
        lines.join("\n")
    }
}

fn word(
    predictions: &BTreeMap<ObjectKey, Prediction>,
    unchecked: &BTreeMap<String, Vec<ObjectKey>>,
) -> Forecast {
    let count =
        |is_counted: fn(&Fate) -> bool| predictions.values().filter(|own| is_counted(&own.fate)).count();
    let counts = [
        (count(|fate| *fate == Fate::Blocks), "would block"),
        (count(|fate| *fate == Fate::Pending), "would not fit"),
        (count(|fate| *fate == Fate::Fails), "would not start"),
        (count(|fate| matches!(fate, Fate::Moves(_))), "would move"),
        (count(|fate| *fate == Fate::Ends), "would end"),
        (count(|fate| *fate == Fate::Stays), "would stay"),
        (count(|fate| *fate == Fate::Unknown), "unknown"),
    ];
    let counts: Vec<_> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, text)| format!("{count} {text}"))
        .collect();
    let summary = match predictions.len() {
        0 => "has no pods".to_owned(),
        _ => format!("{}. Pods: {}", summary(predictions, unchecked.is_empty()), counts.join(", ")),
    };
    let mut notes = Vec::new();
    if count(|fate| matches!(fate, Fate::Moves(_))) > 0
        && count(|fate| matches!(fate, Fate::Moves(_) | Fate::Pending)) > 1
    {
        notes.push(
            "Evictions have no fixed order: pods that compete for room may be placed differently.".to_owned(),
        );
    }
    notes.extend(unchecked.iter().map(|(reason, pods)| not_checked(reason, pods)));
    let pods = predictions.iter().map(|(key, prediction)| word_pod(key, prediction)).collect();
    let options = predictions.values().flat_map(|own| own.options.iter().copied()).collect();
    Forecast { summary, pods, notes, options }
}

fn word_pod(key: &ObjectKey, prediction: &Prediction) -> PodForecast {
    let remarks = [prediction.remarks.as_slice(), prediction.doubts.as_slice()].concat().join("; ");
    let remarks = if remarks.is_empty() { remarks } else { format!(": {remarks}") };
    PodForecast {
        pod: key.to_string(),
        text: printable(&format!("{}{remarks}", fate(&prediction.fate))),
        is_at_risk: matches!(prediction.fate, Fate::Pending | Fate::Fails | Fate::Blocks | Fate::Unknown)
            || !prediction.doubts.is_empty()
            || prediction.options.iter().any(|option| LOSSES.contains(option)),
    }
}

fn summary(predictions: &BTreeMap<ObjectKey, Prediction>, is_complete: bool) -> &'static str {
    if predictions.values().any(|own| own.fate == Fate::Blocks) {
        "the drain would not finish"
    } else if predictions.values().any(|own| !own.doubts.is_empty()) {
        "the drain may not finish"
    } else if is_complete {
        "the drain would finish"
    } else {
        "no obstacle was found, but the check is incomplete"
    }
}

fn not_checked(reason: &str, pods: &[ObjectKey]) -> String {
    let namespaces = Vec::from_iter(pods.iter().map(|pod| &*pod.namespace).collect::<BTreeSet<_>>());
    let pods = match pods {
        [pod] => pod.to_string(),
        _ => format!("{} pods in {}", pods.len(), namespaces.join(", ")),
    };
    format!("Not everything was checked for {pods}: {}", printable(reason))
}

fn fate(fate: &Fate) -> String {
    match fate {
        Fate::Moves(nodes) if nodes.len() > NAMED_NODES => {
            format!("goes to {} or {} other nodes", nodes[0], nodes.len() - 1)
        }
        Fate::Moves(nodes) => format!("goes to {}", nodes.join(" or ")),
        Fate::Pending => "does not fit".to_owned(),
        Fate::Fails => "does not start".to_owned(),
        Fate::Blocks => "blocks".to_owned(),
        Fate::Stays => "stays".to_owned(),
        Fate::Ends => "ends".to_owned(),
        Fate::Unknown => "unknown".to_owned(),
    }
}
