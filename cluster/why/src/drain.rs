//! `trireme why --if-drained`: words the scheduler's prediction for each pod of a node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use client::ObjectKey;
use scheduler::{Config, DRAIN_KINDS, Fate, Prediction, predict_drain};

use crate::cause::{check_name, parse_kind, printable};
use crate::reader::{Reader, join, require};

/// Number of equally good nodes that are named.
const NAMED_NODES: usize = 3;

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
    let reader = Reader::connect(connect)?;
    let objects = require(join(DRAIN_KINDS.map(|resource| reader.list(resource, "")))?)?;
    let exists = objects.iter().any(|own| own["kind"] == "Node" && own["metadata"]["name"] == name);
    ensure!(exists, "node/{name} does not exist");
    let caveat = if config.has_extenders() { "\nThe extenders of the scheduler were not asked." } else { "" };
    let predictions =
        predict_drain(config, objects, name, replaces_first).context("cannot read an object")?;
    Ok(format!("{}{caveat}", render(name, &predictions)))
}

fn render(node: &str, predictions: &BTreeMap<ObjectKey, Prediction>) -> String {
    let count =
        |is_counted: fn(&Fate) -> bool| predictions.values().filter(|own| is_counted(&own.fate)).count();
    let counts = [
        (count(|fate| *fate == Fate::Blocks), "would block"),
        (count(|fate| *fate == Fate::Pending), "would not fit"),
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
    let mut lines = vec![match predictions.len() {
        0 => format!("node/{node}: has no pods"),
        _ if predictions.values().any(|own| own.fate == Fate::Blocks) => {
            format!("node/{node}: the drain would not finish. Pods: {}", counts.join(", "))
        }
        _ => format!("node/{node}: the drain would finish. Pods: {}", counts.join(", ")),
    }];
    let width = predictions.keys().map(|key| key.to_string().len()).max().unwrap_or(0);
    for (key, own) in predictions {
        let remarks =
            if own.remarks.is_empty() { String::new() } else { format!(": {}", own.remarks.join("; ")) };
        lines.push(format!(
            "  {:width$}  {}",
            key.to_string(),
            printable(&format!("{}{remarks}", fate(&own.fate)))
        ));
    }
    if count(|fate| matches!(fate, Fate::Moves(_))) > 0
        && count(|fate| matches!(fate, Fate::Moves(_) | Fate::Pending)) > 1
    {
        lines.push(
            "Evictions have no fixed order: pods that compete for room may be placed differently.".to_owned(),
        );
    }
    let options: BTreeSet<_> = predictions.values().flat_map(|own| &own.options).collect();
    let options: String = options.into_iter().flat_map(|option| [" ", option]).collect();
    lines.push(format!("To drain it: kubectl drain {node}{options}"));
    lines.join("\n")
}

fn fate(fate: &Fate) -> String {
    match fate {
        Fate::Moves(nodes) if nodes.len() > NAMED_NODES => {
            format!("goes to {} or {} other nodes", nodes[0], nodes.len() - 1)
        }
        Fate::Moves(nodes) => format!("goes to {}", nodes.join(" or ")),
        Fate::Pending => "does not fit".to_owned(),
        Fate::Blocks => "blocks".to_owned(),
        Fate::Stays => "stays".to_owned(),
        Fate::Ends => "ends".to_owned(),
        Fate::Unknown => "unknown".to_owned(),
    }
}
