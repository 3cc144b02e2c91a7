//! Differential test: kube-scheduler places random pods one after the other, and each of its decisions has to be one that
//! Trireme's scheduler could make in the same state: a node with the highest score, the same victims, or the same message.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use scheduler::{Config, Placement, Simulator};
use serde_json::{Value, json};

use super::objects::{self, collection_path, object};
use super::random::{self, Case, NAMESPACES};
use super::servers::{Programs, create_namespace, poll, scheduler_config, wait_for_claims, wait_for_nodes};
use crate::connection::client::ApiClient;
use crate::control_plane::ControlPlane;

/// Time for kube-scheduler's watches to deliver the objects of a case.
const SETTLE_TIME: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    programs: Programs,
    /// Number of random clusters, each with 30 pods.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// File with the decisions of kube-scheduler: written with --kube-scheduler, read without.
    #[arg(long, value_name = "FILE")]
    recording: PathBuf,
}

pub async fn run(args: &Args) -> Result<()> {
    if let Some(peer) = &args.programs.kube_scheduler {
        std::fs::write(&args.recording, record(args, peer).await?)?;
    }
    let recording =
        std::fs::read_to_string(&args.recording).with_context(|| args.recording.display().to_string())?;
    let lines: Vec<&str> = recording.lines().filter(|line| !line.starts_with('#')).collect();
    let mut counts = BTreeMap::<&str, usize>::new();
    let mut differences = 0;
    for (seed, decisions) in lines.chunks(random::PODS).enumerate() {
        differences += replay(seed as u64, decisions)?;
        decisions
            .iter()
            .for_each(|line| *counts.entry(line.split(' ').next().unwrap_or("")).or_default() += 1);
    }
    println!("{} decisions {counts:?}, {differences} differences", lines.len());
    ensure!(differences == 0, "the schedulers decide differently");
    Ok(())
}

/// Prints the differences in one case, and returns their number.
fn replay(seed: u64, decisions: &[&str]) -> Result<usize> {
    let Case { objects, pods } = random::case(seed);
    let mut simulator = Simulator::new(Config::parse(&scheduler_config(&random::profiles()).to_string())?);
    NAMESPACES
        .map(random::namespace)
        .into_iter()
        .chain(objects)
        .try_for_each(|object| simulator.put(object))?;
    let mut differences = 0;
    for (mut pod, theirs) in pods.into_iter().zip(decisions) {
        let typed = Arc::new(serde_json::from_value(pod.clone())?);
        let possible: Vec<String> = match simulator.decide(Arc::clone(&typed)) {
            Placement::Node(_) => {
                simulator.best_nodes(typed).iter().map(|node| format!("bind {node}")).collect()
            }
            Placement::Preemption(node, victims) => vec![preemption(&node, victims)],
            Placement::Pending(message) => vec![format!("pending {message}")],
        };
        if !possible.iter().any(|own| own == theirs) {
            differences += 1;
            println!(
                "seed {seed}: {pod}\n  kube-scheduler: {theirs}\n  Trireme:        {}",
                possible.join(" or ")
            );
        }
        if let ["bind" | "preempt", node, victims @ ..] = theirs.split(' ').collect::<Vec<_>>().as_slice() {
            victims.iter().for_each(|victim| simulator.remove_pod(victim));
            pod["spec"]["nodeName"] = (*node).into();
            simulator.put(pod)?;
        }
    }
    Ok(differences)
}

fn preemption(node: &str, mut victims: Vec<String>) -> String {
    victims.sort();
    format!("preempt {node} {}", victims.join(" "))
}

/// Returns the decisions of kube-scheduler, one on each line.
async fn record(args: &Args, peer: &Path) -> Result<String> {
    let servers = ControlPlane::start(args.programs.program.clone(), 1, "1h")?;
    let client = &mut ApiClient::connect(&servers.target, 0).await?;
    for namespace in NAMESPACES {
        create_namespace(client, &random::namespace(namespace)).await?;
    }
    let driver = object("CSIDriver", "", objects::DRIVER, json!({"attachRequired": false}));
    for object in (0..random::PODS).map(objects::priority_class).chain([driver]) {
        objects::create(client, &object).await?;
    }
    let _peer = super::servers::start_peer(&servers, peer, &random::profiles())?;
    let mut lines =
        "# Decisions of kube-scheduler 1.36 for the cases of src/scheduling/random.rs, from seed 0 on.\n"
            .to_owned();
    for seed in 0..args.seeds {
        let Case { objects, pods } = random::case(seed);
        for object in &objects {
            objects::create(client, object).await?;
        }
        wait_for_nodes(client).await?;
        wait_for_claims(client).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        for pod in &pods {
            lines += &(decision(client, pod).await.with_context(|| format!("seed {seed}"))? + "\n");
        }
        for object in pods
            .iter()
            .chain(objects.iter().filter(|own| !own["kind"].to_string().contains("PersistentVolume")))
        {
            objects::delete(client, &objects::path(object)).await?;
        }
    }
    Ok(lines)
}

async fn decision(client: &mut ApiClient, pod: &Value) -> Result<String> {
    let path = objects::path(pod);
    objects::create(client, pod).await?;
    let decided = poll(client, &path, |pod| pod["status"]["conditions"].is_array()).await?;
    if let Some(node) = decided["spec"]["nodeName"].as_str() {
        return Ok(format!("bind {node}"));
    }
    let Some(nominated) = decided["status"]["nominatedNodeName"].as_str() else {
        objects::delete(client, &path).await?;
        return Ok(format!(
            "pending {}",
            decided["status"]["conditions"][0]["message"].as_str().unwrap_or("")
        ));
    };
    // Victims are deleted one after the other. The pod is bound when the last is gone, or no longer counts for spreading.
    let mut victims = Vec::new();
    for _ in 0..500 {
        let list = objects::get(client, &collection_path("Pod", "")).await?;
        let pods = || list["items"].as_array().into_iter().flatten();
        for victim in pods().filter(|other| other["metadata"]["deletionTimestamp"].is_string()) {
            let collection = collection_path("Pod", victim["metadata"]["namespace"].as_str().unwrap_or(""));
            objects::delete(client, &format!("{collection}/{}", objects::name(victim))).await?;
            victims.push(objects::name(victim).to_owned());
        }
        let own = pods().find(|other| objects::name(other) == objects::name(pod));
        if let Some(node) = own.and_then(|own| own["spec"]["nodeName"].as_str()) {
            return Ok(preemption(node, victims));
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // kube-scheduler has not tried the pod again. Its preemption is compared all the same.
    println!(
        "{path} was nominated for {nominated}, but not bound: {}",
        objects::get(client, &path).await?["status"]
    );
    let binding = json!({"metadata": {"name": objects::name(pod)}, "target": {"name": nominated}});
    client.expect(http::Method::POST, &format!("{path}/binding"), binding.to_string().into(), &[]).await?;
    Ok(preemption(nominated, victims))
}
