//! Decisions alone: one thread parses each pod, decides, and counts the pod on its node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::ValueEnum;
use scheduler::{Config, Placement, Simulator};

use super::objects::{self, bound_volume, csi_node, mount};
use super::workloads::{self, NAMESPACE, VOLUME_LIMIT, Workload};
use crate::measure::{Latencies, cpu_seconds};

/// Every so many placed pods, one has a volume.
const PODS_PER_VOLUME: usize = 3;

#[derive(clap::Args)]
pub struct Args {
    /// Workloads to run [default: all].
    workloads: Vec<Workload>,
    #[arg(long, default_value_t = 5000)]
    nodes: usize,
    /// Pods that are placed before the measurement, for each node.
    #[arg(long, default_value_t = 30)]
    placed_per_node: usize,
    /// Pods to schedule in each workload.
    #[arg(long, default_value_t = 5000)]
    pods: usize,
}

pub fn run(args: &Args) -> Result<()> {
    let mut simulator = Simulator::new(Config::default());
    for number in 0..args.nodes {
        simulator.put(workloads::node(number))?;
        simulator.put(csi_node(&workloads::node_name(number), VOLUME_LIMIT))?;
    }
    let placed = args.nodes * args.placed_per_node;
    for number in 0..placed {
        let mut pod = workloads::placed_pod(number, args.nodes, args.placed_per_node);
        if number.is_multiple_of(PODS_PER_VOLUME) {
            let name = objects::name(&pod).to_owned();
            bound_volume(NAMESPACE, &name, "ReadWriteOnce")
                .into_iter()
                .try_for_each(|object| simulator.put(object))?;
            mount(&mut pod, &name);
        }
        simulator.put(pod)?;
    }
    println!("{} nodes, {placed} placed pods, {} pods in each workload\n", args.nodes, args.pods);
    println!("| workload | decisions/s | per CPU second | p50, ms | p99, ms |\n|---|---|---|---|---|");
    let mut selected =
        if args.workloads.is_empty() { Workload::value_variants().to_vec() } else { args.workloads.clone() };
    // Its victims do not come back.
    selected.sort_by_key(|workload| *workload == Workload::Preemption);
    selected.into_iter().try_for_each(|workload| measure(&mut simulator, workload, args))
}

fn measure(simulator: &mut Simulator, workload: Workload, args: &Args) -> Result<()> {
    let mut pods = Vec::new();
    let mut uids = Vec::new();
    for number in 0..args.pods {
        let (pod, others) = workload.pod(&workload.name(), number, args.nodes);
        others.into_iter().try_for_each(|object| simulator.put(object))?;
        uids.push(objects::name(&pod).to_owned());
        pods.push(Arc::new(serde_json::from_value(pod)?));
    }
    let mut latencies = Latencies::default();
    let mut total = Duration::ZERO;
    let cpu_before = cpu_seconds(&[std::process::id()])?;
    for (number, pod) in pods.iter().enumerate() {
        let began = Instant::now();
        if workload == Workload::Churn && number % 2 == 1 {
            simulator.remove_pod(&uids[number / 2]);
            let mut node = workloads::node(number % args.nodes);
            node["metadata"]["labels"]["generation"] = number.to_string().into();
            simulator.put(node)?;
        }
        match (simulator.schedule(Arc::clone(pod)), workload == Workload::Preemption) {
            (Placement::Node(_), false) | (Placement::Preemption(..), true) => {}
            (other, _) => bail!("{}: unexpected result {other:?}", uids[number]),
        }
        latencies.add(began.elapsed());
        total += began.elapsed();
    }
    let count = args.pods as f64;
    let cpu = cpu_seconds(&[std::process::id()])? - cpu_before;
    let p50 = latencies.percentile_ms(0.5);
    let p99 = latencies.percentile_ms(0.99);
    println!(
        "| {} | {:.0} | {:.0} | {p50:.3} | {p99:.3} |",
        workload.name(),
        count / total.as_secs_f64(),
        count / cpu
    );
    uids.iter().for_each(|uid| simulator.remove_pod(uid));
    Ok(())
}
