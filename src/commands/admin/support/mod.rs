//! `trireme admin support`: writes an archive with the state of this machine and the cluster, for a bug report.
//!
//! It collects what is available: each part that fails is recorded, and does not stop the others.
//!
//! - `redact`: removes credentials

mod redact;

use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use serde_json::Value;

use super::connect::Target;
use crate::daemons::installation::ConfigFiles;
use host::services::Unit;
use terminal::errors::with_causes;
use terminal::requests::{api_error, request};

/// Timeout of each command and request.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Number of nodes that are asked for their tasks.
const NODES_WITH_TASKS: usize = 50;

/// Files of the archive, and the commands that print them.
const COMMANDS: [(&str, &str); 9] = [
    (
        "machine/kernel.log",
        "journalctl --no-pager --output=short-iso --lines=2000 --dmesg --priority=warning",
    ),
    ("machine/kernel.txt", "uname -a"),
    ("machine/os-release.txt", "cat /etc/os-release"),
    ("machine/memory.txt", "cat /proc/meminfo /proc/loadavg"),
    ("machine/mounts.txt", "findmnt --list --output=TARGET,FSTYPE,PROPAGATION"),
    ("machine/disks.txt", "df --local --human-readable"),
    ("machine/addresses.txt", "ip address"),
    ("machine/routes.txt", "ip route show table all"),
    ("machine/nftables.txt", "nft --terse list ruleset"),
];

/// Files of the archive, and their paths in the API. Secrets and ConfigMaps are never requested.
const REQUESTS: [(&str, &str); 17] = [
    ("cluster/readyz.txt", "/readyz?verbose"),
    ("cluster/metrics.txt", "/metrics"),
    ("cluster/server-tasks.txt", "/trireme/v1/tasks"),
    ("cluster/members.json", "/trireme/v1/members"),
    ("cluster/nodes.json", "/api/v1/nodes"),
    ("cluster/namespaces.json", "/api/v1/namespaces"),
    ("cluster/pods.json", "/api/v1/pods?limit=5000"),
    ("cluster/services.json", "/api/v1/services?limit=5000"),
    ("cluster/events.json", "/api/v1/events?limit=5000"),
    ("cluster/persistentvolumeclaims.json", "/api/v1/persistentvolumeclaims?limit=5000"),
    ("cluster/deployments.json", "/apis/apps/v1/deployments?limit=5000"),
    ("cluster/statefulsets.json", "/apis/apps/v1/statefulsets?limit=5000"),
    ("cluster/daemonsets.json", "/apis/apps/v1/daemonsets?limit=5000"),
    ("cluster/endpointslices.json", "/apis/discovery.k8s.io/v1/endpointslices?limit=5000"),
    ("cluster/networkpolicies.json", "/apis/networking.k8s.io/v1/networkpolicies?limit=5000"),
    ("cluster/leases.json", "/apis/coordination.k8s.io/v1/leases?limit=5000"),
    ("cluster/apiservices.json", "/apis/apiregistration.k8s.io/v1/apiservices"),
];

/// Options of `trireme admin support`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Path of the archive to create [default: trireme-support-HOST-TIME.tar.gz].
    file: Option<PathBuf>,
    #[command(flatten)]
    files: ConfigFiles,
    #[command(flatten)]
    target: Target,
}

/// A file of the archive, or the reason why it is missing.
type Part = (&'static str, Result<String>);

/// Writes the archive.
pub fn run(options: &Options) -> Result<()> {
    let time = jiff::Timestamp::now();
    let name = format!(
        "trireme-support-{}-{}",
        crate::support::config::host_name()?,
        time.strftime("%Y%m%dT%H%M%SZ")
    );
    let path = options.file.clone().unwrap_or_else(|| format!("{name}.tar.gz").into());
    let file = std::fs::File::options().write(true).create_new(true).mode(0o600).open(&path);
    let file = file.with_context(|| format!("create {}", path.display()))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (machine, cluster) =
        runtime.block_on(futures::future::join(machine(&options.files), cluster(&options.target)));
    let mut archive = tar::Builder::new(flate2::write::GzEncoder::new(file, flate2::Compression::default()));
    let mut add = |file: &str, text: &str| {
        let mut header = tar::Header::new_gnu();
        let text = redact::text(text);
        header.set_mode(0o600);
        header.set_mtime(time.as_second().unsigned_abs());
        header.set_size(text.len() as u64);
        archive.append_data(&mut header, format!("{name}/{file}"), text.as_bytes())
    };
    let mut missing = Vec::new();
    for (file, content) in machine.into_iter().chain(cluster) {
        match content {
            Ok(text) => add(file, &text)?,
            Err(error) => missing.push(format!("{file}: {}\n", with_causes(&error))),
        }
    }
    add("missing.txt", &missing.concat())?;
    archive.into_inner()?.finish().with_context(|| format!("write {}", path.display()))?;
    missing.iter().for_each(|line| eprint!("Not included: {line}"));
    println!(
        "Wrote {}. It has no Secrets, ConfigMaps, keys, tokens, container logs, or environment values and commands of pods.\n\
         It has names, addresses and event messages: read it before you share it.",
        path.display()
    );
    Ok(())
}

async fn machine(files: &ConfigFiles) -> Vec<Part> {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let own = |line: &str, more: Vec<String>| {
        [words(&format!("/proc/{}/exe {line}", std::process::id())), more].concat()
    };
    let node = files.directories().map(|(_, agent)| format!("--data-dir={}", agent.data_dir.display()));
    let mut commands = vec![
        ("machine/version.txt", own("--version", Vec::new())),
        ("machine/server.log", words(&Unit::Server.log_command(20_000))),
        ("machine/agent.log", words(&Unit::Agent.log_command(20_000))),
        ("machine/status.txt", own("status", Vec::new())),
        ("machine/check.txt", own("check", files.arguments())),
        ("machine/containers.txt", own("node ps --all -o wide", node.into_iter().collect())),
    ];
    commands.extend(COMMANDS.map(|(file, line)| (file, words(line))));
    let mut parts =
        join_all(commands.iter().map(async |(file, command)| (*file, output(command).await))).await;
    for (file, path) in [("machine/server.json", files.server()), ("machine/agent.json", files.agent())] {
        parts.extend(path.map(|path| (file, configuration(&path))));
    }
    parts
}

/// Returns both output streams of a command, also if it fails.
async fn output(command: &[String]) -> Result<String> {
    let running = tokio::process::Command::new(&command[0])
        .args(&command[1..])
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    let output =
        tokio::time::timeout(TIMEOUT, running).await?.with_context(|| format!("run {}", command[0]))?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Returns the values of a configuration file. Its comments may contain old credentials.
fn configuration(path: &Path) -> Result<String> {
    let mut values: Value =
        base::config_file::read(&std::fs::read(path).and_then(base::config_file::decode)?)?;
    redact::configuration(&mut values);
    Ok(format!("{values:#}\n"))
}

async fn cluster(target: &Target) -> Vec<Part> {
    let client = match target.client() {
        Ok(client) => client,
        Err(error) => return vec![("cluster", Err(error))],
    };
    let fetch = async |path: &str| {
        let response =
            tokio::time::timeout(TIMEOUT, client.request_text(request("GET", path, None)?)).await?;
        let text = response.map_err(api_error)?;
        if !path.starts_with("/api") {
            return Ok(text);
        }
        let mut list = serde_json::from_str(&text)?;
        redact::objects(&mut list);
        Ok(format!("{list:#}\n"))
    };
    let mut parts = join_all(REQUESTS.map(async |(file, path)| (file, fetch(path).await))).await;
    parts.push(("cluster/node-tasks.txt", node_tasks(&client).await));
    parts
}

/// Returns the tasks of the first agents, each below the name of its node.
async fn node_tasks(client: &kube::Client) -> Result<String> {
    let get = async |path: String| -> Result<String> {
        let response =
            tokio::time::timeout(TIMEOUT, client.request_text(request("GET", &path, None)?)).await?;
        response.map_err(api_error)
    };
    let nodes: Value = serde_json::from_str(&get(format!("/api/v1/nodes?limit={NODES_WITH_TASKS}")).await?)?;
    let names =
        nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["metadata"]["name"].as_str());
    let reports = names.map(async |name| {
        let report = get(format!("/api/v1/nodes/{name}/proxy/tasks")).await;
        format!("# {name}\n{}\n", report.unwrap_or_else(|error| with_causes(&error)))
    });
    Ok(join_all(reports).await.concat())
}
