//! Container start without a cluster: Trireme's runtime and crun or runc, measured alternately.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use runtime::{ContainerSpec, ContainerState, Mount, Runtime, RuntimeConfig, SandboxSpec};

use super::Args;
use super::oci_runtime::OciRuntime;
use super::table::{self, Table};
use crate::measure::{Latencies, median};

/// Image of the containers, the same as that of the pods.
const IMAGE: &str = "trireme/pause";
/// Id of the sandbox in which all containers run.
const SANDBOX: &str = "bench";

pub async fn run(args: &Args, program: &Path, table: &mut Table) -> Result<()> {
    let pairs = args.size(200, 2);
    println!("\na container of `true`, without a cluster, {pairs} times");
    let sandbox = RuntimeSandbox::new(&args.dir, program).await?;
    let reference = OciRuntime::find(sandbox.dir.path(), sandbox.shim_pid())?;
    let mut steps: [Latencies; 4] = Default::default();
    let mut ours = Latencies::default();
    let mut theirs = Latencies::default();
    let mut ratios = Vec::new();
    for _ in 0..pairs {
        let took = sandbox.run_true().await?;
        steps.iter_mut().zip(took).for_each(|(step, took)| step.add(took));
        let sum = took.iter().sum();
        ours.add(sum);
        if let Some(reference) = &reference {
            let reference_took = reference.run_true()?;
            theirs.add(reference_took);
            ratios.push(sum.as_secs_f64() / reference_took.as_secs_f64());
        }
    }
    let [create, start, exit, remove] = steps.each_mut().map(|step| step.percentile_ms(0.5));
    println!("  trireme: p50 {:.2} ms, p99 {:.2} ms", ours.percentile_ms(0.5), ours.percentile_ms(0.99));
    println!("    create {create:.2} ms, start {start:.2} ms, exit {exit:.2} ms, remove {remove:.2} ms");
    println!("  sandbox: {:.2} ms", sandbox.create_another().await?.as_secs_f64() * 1e3);
    match &reference {
        Some(reference) => {
            println!(
                "  {}: p50 {:.2} ms, p99 {:.2} ms",
                reference.version,
                theirs.percentile_ms(0.5),
                theirs.percentile_ms(0.99)
            );
            table.add(&table::RUNTIME, median(ratios));
        }
        None => println!("  neither crun nor runc is usable (Debian: apt-get install crun runc)"),
    }
    Ok(())
}

/// Container runtime with one sandbox. Removed when dropped.
pub struct RuntimeSandbox {
    runtime: Arc<Runtime>,
    pub dir: tempfile::TempDir,
    cgroup: String,
}

impl Drop for RuntimeSandbox {
    fn drop(&mut self) {
        if let Err(error) = Runtime::purge(&self.dir.path().join("root"), &self.cgroup) {
            eprintln!("{error}");
        }
    }
}

impl RuntimeSandbox {
    /// Opens a runtime in a new directory below `dir`. As on a node, `program` is the shim.
    pub async fn new(dir: &Path, program: &Path) -> Result<RuntimeSandbox> {
        let dir = tempfile::tempdir_in(dir).with_context(|| dir.display().to_string())?;
        let cgroup = format!("trireme-benches-{}", std::process::id());
        let config = RuntimeConfig {
            root: dir.path().join("root"),
            shim_exe: program.to_owned(),
            cgroup_parent: cgroup.clone(),
            ..RuntimeConfig::default()
        };
        let sandbox = RuntimeSandbox { runtime: Runtime::open(config).await?, dir, cgroup };
        sandbox.runtime.create_sandbox(sandbox_spec(SANDBOX)).await?;
        Ok(sandbox)
    }

    fn shim_pid(&self) -> u32 {
        self.runtime.sandbox(SANDBOX).map_or(0, |sandbox| sandbox.pid)
    }

    /// Measures the creation of another sandbox.
    async fn create_another(&self) -> Result<Duration> {
        let begun = Instant::now();
        self.runtime.create_sandbox(sandbox_spec("another")).await?;
        let took = begun.elapsed();
        self.runtime.remove_sandbox("another").await?;
        Ok(took)
    }

    /// Runs a container with the command `true`. Returns the durations of create, start, exit and remove.
    async fn run_true(&self) -> Result<[Duration; 4]> {
        self.run(spec("true", &["/bin/true"])).await
    }

    /// Runs a container until it exits. Returns the durations of create, start, exit and remove.
    pub async fn run(&self, spec: ContainerSpec) -> Result<[Duration; 4]> {
        let mut events = self.runtime.events();
        let begun = Instant::now();
        let id = self.runtime.create_container(SANDBOX, spec).await?;
        let created = Instant::now();
        self.runtime.start_container(&id).await?;
        let started = Instant::now();
        let status = loop {
            let status = self.runtime.container(&id).context("container not found")?;
            if status.state == ContainerState::Exited {
                break status;
            }
            events.recv().await?;
        };
        let ended = Instant::now();
        ensure!(status.exit_code == Some(0), "exit code {:?}: {}", status.exit_code, status.message);
        self.runtime.remove_container(&id).await?;
        Ok([created - begun, started - created, ended - started, ended.elapsed()])
    }
}

fn sandbox_spec(id: &str) -> SandboxSpec {
    SandboxSpec { id: id.into(), name: id.into(), namespace: "default".into(), ..SandboxSpec::default() }
}

/// Specification of a container with this command.
pub fn spec(name: &str, command: &[&str]) -> ContainerSpec {
    ContainerSpec {
        name: name.into(),
        image_id: IMAGE.into(),
        command: command.iter().map(|word| (*word).to_owned()).collect(),
        ..ContainerSpec::default()
    }
}

/// Read-only mount of a host file.
pub fn file(path: &Path, inside: &str) -> Mount {
    Mount { host_path: path.into(), container_path: inside.into(), read_only: true, ..Mount::default() }
}
