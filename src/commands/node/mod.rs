//! `trireme node`: shows and enters the containers of this machine. Needs neither the API nor a running agent.
//!
//! - `select`: finds a container by its pod or ID; `exec`: connects a process to the terminal

mod exec;
mod select;

use std::collections::HashMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use runtime::{ContainerState, ContainerStatus, DirectSandbox};
use serde_json::json;

use crate::daemons::installation::ConfigFiles;
use host::data_dir::{self, Kind};
use local::local_cluster::user_namespace;
use select::Selector;
use terminal::output::{self, OutputFormat};

/// Interval at which `logs --follow` checks whether the container has exited.
const EXIT_CHECK: Duration = Duration::from_secs(1);

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// List the containers of this machine.
    Ps {
        /// Include containers that do not run.
        #[arg(short, long)]
        all: bool,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
        #[command(flatten)]
        node: Node,
    },
    /// Print the log of a container.
    #[command(
        after_help = "It reads one container's files on this machine, without the API. `trireme logs` searches all pods through the API."
    )]
    Logs {
        #[command(flatten)]
        selector: Selector,
        /// Print new lines until the container exits.
        #[arg(short, long)]
        follow: bool,
        /// Print the log of the container's previous run.
        #[arg(short, long)]
        previous: bool,
        /// Number of the last lines to print [default: all].
        #[arg(long, value_name = "N")]
        tail: Option<u64>,
        /// Begin each line with its time.
        #[arg(long)]
        timestamps: bool,
        #[command(flatten)]
        node: Node,
    },
    /// Run a command in a container, and exit with its status.
    Exec {
        #[command(flatten)]
        selector: Selector,
        #[command(flatten)]
        process: exec::Options,
        #[command(flatten)]
        node: Node,
    },
}

/// Selects the agent.
#[derive(clap::Args, Debug)]
pub struct Node {
    /// Data directory of the agent [default: that of /etc/trireme/agent.yaml, else /var/lib/trireme/agent].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl Node {
    fn runtime_root(&self) -> Result<PathBuf> {
        let given = self.data_dir.as_ref().and_then(|dir| dir.canonicalize().ok());
        match given.as_deref().and_then(Path::parent) {
            Some(root) if data_dir::kind(root) == Some(Kind::LocalCluster) => user_namespace::enter(root)?,
            _ => host::privilege::check()?,
        }
        let dir = match &self.data_dir {
            Some(dir) => dir.clone(),
            None => ConfigFiles::default().directories()?.1.data_dir,
        };
        if data_dir::kind(&dir) != Some(Kind::Agent) {
            bail!(
                "{} is not the data directory of an agent: set --data-dir. Nodes of a local cluster have \
                 DIRECTORY/NODE, with the directory of `trireme local list`",
                dir.display()
            );
        }
        Ok(host::data_dir::runtime_root(&dir))
    }
}

/// Runs the subcommand.
pub fn run(action: Action) -> Result<()> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match action {
        Action::Ps { all, output, node } => runtime()?.block_on(list(&node.runtime_root()?, all, output)),
        Action::Logs { selector, follow, previous, tail, timestamps, node } => {
            let options = agent::LogOptions { follow, tail, timestamps, ..agent::LogOptions::default() };
            runtime()?.block_on(print_log(&node.runtime_root()?, &selector, previous, options))
        }
        Action::Exec { selector, process, node } => {
            let runtime = runtime()?;
            let status = runtime.block_on(exec::run(&node.runtime_root()?, &selector, process));
            // A read of standard input cannot be cancelled.
            runtime.shutdown_background();
            std::process::exit(status?)
        }
    }
}

async fn list(root: &Path, all: bool, format: OutputFormat) -> Result<()> {
    let sandboxes = DirectSandbox::list(root).await?;
    let releases = join_all(sandboxes.iter().map(async |pod| (&pod.spec().id, pod.release().await))).await;
    let releases = HashMap::<_, _>::from_iter(releases);
    let shim = |pod: &DirectSandbox| releases[&pod.spec().id].to_string();
    let mut rows: Vec<_> = select::containers(&sandboxes).collect();
    rows.retain(|(_, container)| all || container.state == ContainerState::Running);
    rows.sort_by_key(|(pod, container)| {
        (&pod.spec().namespace, &pod.spec().name, &container.name, container.attempt)
    });
    if format.is_structured() {
        let describe = |(pod, container): &(&DirectSandbox, &ContainerStatus)| {
            json!({
                "namespace": pod.spec().namespace, "pod": pod.spec().name, "container": container.name, "id": container.id,
                "state": state(pod, container), "restarts": container.attempt, "image": container.image_ref,
                "pid": container.pid, "startedAt": container.started_at, "log": container.log_path, "shim": shim(pod),
            })
        };
        return format.print(&rows.iter().map(describe).collect::<Vec<_>>());
    }
    let header = ["NAMESPACE", "POD", "CONTAINER", "STATE", "RESTARTS", "AGE", "ID", "PID", "IMAGE", "SHIM"];
    let columns = if format == OutputFormat::Wide { header.len() } else { header.len() - 3 };
    let mut table = output::table(&header[..columns]);
    for (pod, container) in rows {
        let age = jiff::Timestamp::now().duration_since(container.created_at).try_into().unwrap_or_default();
        let row = [
            pod.spec().namespace.clone(),
            pod.spec().name.clone(),
            container.name.clone(),
            state(pod, container),
            container.attempt.to_string(),
            terminal::duration::format(age),
            container.id.chars().take(12).collect(),
            container.pid.to_string(),
            container.image_ref.clone(),
            shim(pod),
        ];
        table.add_row(&row[..columns]);
    }
    println!("{table}");
    Ok(())
}

fn state(pod: &DirectSandbox, container: &ContainerStatus) -> String {
    match container.state {
        ContainerState::Exited if container.oom_killed => "OOMKilled".to_owned(),
        ContainerState::Exited => format!("Exited ({})", container.exit_code.unwrap_or_default()),
        _ if !pod.is_reachable => "Unknown".to_owned(),
        ContainerState::Running => "Running".to_owned(),
        ContainerState::Created => "Created".to_owned(),
    }
}

async fn print_log(
    root: &Path,
    selector: &Selector,
    previous: bool,
    options: agent::LogOptions,
) -> Result<()> {
    let sandboxes = DirectSandbox::list(root).await?;
    let runs = selector.runs(&sandboxes)?;
    let (_, container) = runs.get(usize::from(previous)).context("the container has no previous run")?;
    let ended = async {
        let runs_in = |pod: &DirectSandbox| pod.running().any(|other| other.id == container.id);
        while DirectSandbox::list(root).await.is_ok_and(|pods| pods.iter().any(runs_in)) {
            tokio::time::sleep(EXIT_CHECK).await;
        }
    };
    let (sender, mut pieces) = tokio::sync::mpsc::channel::<bytes::Bytes>(1);
    let print = async move {
        while let Some(piece) = pieces.recv().await {
            match std::io::stdout().write_all(&piece).and_then(|()| std::io::stdout().flush()) {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => break,
                written => written?,
            }
        }
        std::io::Result::Ok(())
    };
    let (read, printed) = tokio::join!(agent::stream_log(&container.log_path, options, ended, sender), print);
    read?;
    Ok(printed?)
}
