//! Finds members of StatefulSets that run twice. The processes of the nodes show what runs; the API only supplies the names.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use parking_lot::Mutex;
use serde_json::Value;

use crate::api::{Api, full_name, items, text};
use crate::clock::{Background, Clock};
use crate::findings::Problem;
use crate::processes::{self, Process, Role};

/// Seconds between two samples.
const INTERVAL: f64 = 1.0;
const RULE: &str = "runs-twice";

/// Location of a node's processes.
pub struct Node {
    pub name: String,
    pub cgroup: String,
    pub netns: PathBuf,
}

/// Names of members by UID. Deleted pods stay, because their containers may still run.
type Names = BTreeMap<String, String>;

struct Container {
    member: String,
    uid: String,
    node: String,
    process: Process,
}

/// Samples the nodes until it is finished. Its result has one problem for each pair of pods.
pub fn watch(api: Api, nodes: Vec<Node>, clock: Clock) -> Result<Background<Vec<Problem>>> {
    let names = Arc::new(Mutex::new(read_names(&api)?));
    let learned = names.clone();
    // An unavailable API must not delay the samples.
    let reader = Background::start(move |stop| {
        while stop.pause(INTERVAL) {
            if let Ok(current) = read_names(&api) {
                learned.lock().extend(current);
            }
        }
    });
    Ok(Background::start(move |stop| {
        let mut problems = Vec::new();
        let mut reported = BTreeSet::new();
        while stop.pause(INTERVAL) {
            let containers = match sample(&nodes, &names.lock()) {
                Ok(containers) => containers,
                Err(error) => {
                    problems.push(Problem::new(
                        clock.now(),
                        RULE,
                        format!("cannot list the containers: {error:#}"),
                    ));
                    break;
                }
            };
            for (one, other) in duplicates(&containers, |found| found.process.is_running()) {
                if reported.insert((one.uid.clone(), other.uid.clone())) {
                    let text =
                        format!("pod {} runs twice: on {} and on {}", one.member, one.node, other.node);
                    problems.push(Problem::new(clock.now(), RULE, text));
                }
            }
        }
        reader.finish();
        problems
    }))
}

fn read_names(api: &Api) -> Result<Names> {
    let pods = api.list("/api/v1/pods")?;
    let is_member = |pod: &&Value| {
        items(pod, "/metadata/ownerReferences").iter().any(|owner| owner["kind"] == "StatefulSet")
    };
    Ok(pods
        .iter()
        .filter(is_member)
        .map(|pod| (text(pod, "/metadata/uid").to_owned(), full_name(pod)))
        .collect())
}

fn sample(nodes: &[Node], names: &Names) -> Result<Vec<Container>> {
    let mut containers = Vec::new();
    for node in nodes {
        for found in processes::of_node(&node.cgroup, &node.netns)? {
            if found.role == Role::Container
                && let Some(member) = names.get(&found.pod).cloned()
            {
                containers.push(Container {
                    member,
                    uid: found.pod,
                    node: node.name.clone(),
                    process: found.process,
                });
            }
        }
    }
    Ok(containers)
}

/// Returns the containers of two pods that were the same member at the same moment.
///
/// Nodes are sampled one after the other. But all containers that still run afterwards did so at the end of the sample.
fn duplicates(
    sample: &[Container],
    still_runs: impl Fn(&Container) -> bool,
) -> Vec<(&Container, &Container)> {
    let running: Vec<&Container> = sample.iter().filter(|found| still_runs(found)).collect();
    let mut pairs = Vec::new();
    for one in &running {
        let others = running.iter().filter(|other| other.member == one.member && other.uid > one.uid);
        pairs.extend(others.map(|other| (*one, *other)));
    }
    pairs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_that_both_outlive_the_sample_run_twice() {
        let process = Process::of(std::process::id() as i32).unwrap();
        let container = |member: &str, uid: &str| Container {
            member: member.into(),
            uid: uid.into(),
            node: String::new(),
            process,
        };
        for (member, uid, ended, expected) in
            [("db-0", "b", "", 1), ("db-0", "b", "a", 0), ("db-0", "a", "", 0), ("db-1", "b", "", 0)]
        {
            let sample = [container("db-0", "a"), container(member, uid)];
            assert_eq!(
                duplicates(&sample, |found| found.uid != ended).len(),
                expected,
                "{member} {uid} {ended}"
            );
        }
    }
}
