//! `trireme image`: manages images of a node, or of all nodes of a local cluster at once.
//!
//! - `load`: adds images from archives and from an `engine`; `output`: tables and progress

mod engine;
mod load;
mod output;

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use futures::future::join_all;
use serde_json::json;

use crate::support::image_api::{self, Image, Request, Response};
use host::data_dir::{self, AGENT_SOCKET, Defaults};
use load::Destination;
use local::{context, local_cluster};
use terminal::errors;
use terminal::output::OutputFormat;

const LOAD_AND_IMPORT: &str = "`load` looks for an image of an engine first, and `import` for a file first. Otherwise they do the same.";

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Pull an image from its registry.
    Pull {
        /// Name of the image.
        image: String,
        /// User name for the registry. The password is asked for without echo, or read from standard input if that is no
        /// terminal.
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Load images from Docker or Podman. Pods of a local cluster use them whatever their pull policy.
    #[command(after_help = LOAD_AND_IMPORT)]
    Load {
        /// Name or ID of an image, or the path of an archive.
        #[arg(value_name = "NAME", required = true)]
        images: Vec<PathBuf>,
        /// Engine to take the images from [default: the one with the newest image of that name].
        #[arg(long, value_name = "PROGRAM", value_parser = engine::PROGRAMS)]
        engine: Option<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Import an image archive (docker-save or OCI layout; plain, gzip or zstd).
    #[command(after_help = LOAD_AND_IMPORT)]
    Import {
        /// Path of the archive; `-` reads standard input.
        #[arg(value_name = "FILE")]
        archive: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// List images.
    #[command(visible_alias = "get")]
    List {
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
        #[command(flatten)]
        target: Target,
    },
    /// Show details of an image, as JSON per node.
    Inspect {
        /// Name, ID or ID prefix of the image.
        image: String,
        #[command(flatten)]
        target: Target,
    },
    /// Remove an image.
    #[command(name = "delete")]
    Rm {
        /// Name, ID or ID prefix of the image.
        image: String,
        /// Remove the image even if containers or pods use it.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Remove images that no pod uses, except pinned ones.
    Prune {
        /// Empty the cache of pulls that your local clusters share, and keep the images of the nodes.
        #[arg(long)]
        cache: bool,
        #[command(flatten)]
        target: Target,
    },
}

/// Selects the nodes.
#[derive(clap::Args, Debug)]
pub struct Target {
    /// Name of a local cluster [default: the current one].
    #[arg(long = "name", value_name = "NAME", conflicts_with = "data_dir", value_parser = data_dir::named)]
    named_dir: Option<PathBuf>,
    /// Data directory of a local cluster or of an agent [default: the local cluster if it runs, else the agent on
    /// this machine].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Node of the local cluster to use (repeatable) [default: all].
    #[arg(long = "node", value_name = "NAME")]
    nodes: Vec<String>,
}

/// Agent of one node, and its socket.
#[derive(Clone, Debug)]
struct Agent {
    node: String,
    socket: PathBuf,
}

/// Runs the subcommand through the agents' sockets.
pub fn run(action: Action) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        match action {
            Action::Pull { image, user, target } => pull(image, user, &target).await,
            Action::Load { images, engine, target } => {
                let destination = Destination::new(&target)?;
                for image in &images {
                    destination.load(image, engine.as_deref()).await?;
                }
                Ok(())
            }
            Action::Import { archive, target } => Destination::new(&target)?.import(&archive).await,
            Action::List { output, target } => list(&target, output).await,
            Action::Inspect { image, target } => inspect(image, &target).await,
            Action::Rm { image, force, target } => remove(image, force, &target).await,
            Action::Prune { cache: true, .. } => clear_cache(),
            Action::Prune { cache: false, target } => prune(&target).await,
        }
    })
}

fn password() -> std::io::Result<String> {
    if std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return rpassword::prompt_password("Password: ");
    }
    let mut text = String::new();
    std::io::stdin().read_line(&mut text)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Returns the data directory of the selected local cluster or agent.
fn directory(target: &Target) -> Result<PathBuf> {
    if let Some(given) = target.named_dir.as_ref().or(target.data_dir.as_ref()) {
        return Ok(given.clone());
    }
    let local = context::selection::select(&data_dir::Selection::default())?;
    Ok(cluster_or_agent(local, Defaults::default().agent()))
}

fn cluster_or_agent(local: PathBuf, agent: PathBuf) -> PathBuf {
    let is_running = || {
        local_cluster::load(&local).is_ok_and(|(files, cluster)| local_cluster::is_running(&files, &cluster))
    };
    if agent.join(AGENT_SOCKET).exists() && !is_running() { agent } else { local }
}

/// Returns the selected agents.
fn agents(target: &Target) -> Result<Vec<Agent>> {
    let directory = directory(target)?;
    let own = directory.join(AGENT_SOCKET);
    if own.exists() {
        return Ok(vec![Agent { node: "this node".to_owned(), socket: own }]);
    }
    let (files, cluster) = local_cluster::load(&directory)?;
    let known: Vec<String> = cluster.node_hosts().map(|node| node.name).collect();
    if let Some(unknown) = target.nodes.iter().find(|name| !known.contains(name)) {
        bail!("node {unknown:?} does not exist: the nodes are {}", known.join(", "));
    }
    if !local_cluster::is_running(&files, &cluster) {
        bail!(local_cluster::stopped(&directory));
    }
    let wanted = known.into_iter().filter(|name| target.nodes.is_empty() || target.nodes.contains(name));
    let socket = |node: &str| files.host(node).join(AGENT_SOCKET);
    Ok(wanted.map(|node| Agent { socket: socket(&node), node }).collect())
}

/// Sends the request to all agents concurrently. Returns the result per node.
async fn send_all(target: &Target, request: &Request) -> Result<Vec<(String, Result<Response>)>> {
    let agents = agents(target)?;
    let bars = output::ProgressBars::new(agents.iter().map(|agent| agent.node.as_str()));
    let responses = join_all(agents.iter().enumerate().map(|(i, agent)| {
        let bars = &bars;
        async move { image_api::send(&agent.socket, request, |progress| bars.update(i, progress)).await }
    }));
    let responses = responses.await;
    bars.clear();
    Ok(agents.into_iter().map(|agent| agent.node).zip(responses).collect())
}

/// Sends a request that changes images, and prints the result per node.
async fn change(target: &Target, request: Request, done: &str) -> Result<()> {
    report(send_all(target, &request).await?, done)
}

fn report(responses: Vec<(String, Result<Response>)>, done: &str) -> Result<()> {
    let mut failures = output::Failures::default();
    for (node, response) in responses {
        match response {
            Ok(Response::Images(images)) if images.is_empty() => println!("{node}: no image {done}"),
            Ok(Response::Images(images)) => {
                images.iter().for_each(|image| println!("{node}: {done} {}", output::line(image)));
            }
            Ok(other) => failures.add(node, format!("unexpected response {other:?}")),
            Err(error) => failures.add(node, errors::with_causes(&error)),
        }
    }
    if failures.is_empty() { Ok(()) } else { bail!("{failures}") }
}

async fn pull(image: String, user: Option<String>, target: &Target) -> Result<()> {
    let destination = Destination::new(target)?;
    let user = user.map(|user| Ok::<_, std::io::Error>((user, password()?.into()))).transpose()?;
    change(target, Request::Pull { image: image.clone(), user }, "pulled").await?;
    let name = runtime::image::normalize(&image)?;
    destination.unload(|loaded| loaded.name == name)
}

fn announce_removal(target: &Target) -> Result<()> {
    let dir = directory(target)?;
    if data_dir::kind(&dir) == Some(data_dir::Kind::LocalCluster) {
        eprintln!("Removing images from {}.", data_dir::label(&dir));
    }
    Ok(())
}

async fn remove(image: String, force: bool, target: &Target) -> Result<()> {
    let destination = Destination::new(target)?;
    announce_removal(target)?;
    change(target, Request::Remove { image: image.clone(), force }, "removed").await?;
    destination.unload(|loaded| loaded.is_selected_by(&image))
}

async fn prune(target: &Target) -> Result<()> {
    let destination = Destination::new(target)?;
    announce_removal(target)?;
    change(target, Request::Prune, "removed").await?;
    destination.unload_absent().await
}

fn clear_cache() -> Result<()> {
    let dir = data_dir::cache()?;
    let cleared = runtime::image::BlobCache::below(&dir).clear();
    let bytes = cleared.with_context(|| format!("empty the cache in {}", dir.display()))?;
    println!("Removed {:.1} MB from the cache in {}.", bytes as f64 / 1e6, dir.display());
    Ok(())
}

async fn list(target: &Target, format: OutputFormat) -> Result<()> {
    let mut rows = Vec::new();
    for (node, response) in send_all(target, &Request::List).await? {
        match response.with_context(|| format!("list the images of {node}"))? {
            Response::Images(images) => rows.extend(images.into_iter().map(|image| (node.clone(), image))),
            other => bail!("{node}: unexpected response {other:?}"),
        }
    }
    if format.is_structured() {
        let describe = |(node, image): &(String, Image)| json!({"node": node, "names": image.names, "id": image.id, "size": image.size});
        return format.print(&rows.iter().map(describe).collect::<Vec<_>>());
    }
    println!("{}", output::table(&rows, format));
    Ok(())
}

async fn inspect(image: String, target: &Target) -> Result<()> {
    let mut found = BTreeMap::new();
    let mut failures = output::Failures::default();
    for (node, response) in send_all(target, &Request::Inspect { image }).await? {
        match response {
            Ok(Response::Details(details)) => drop(found.insert(node, details)),
            Ok(other) => failures.add(node, format!("unexpected response {other:?}")),
            Err(error) => failures.add(node, errors::with_causes(&error)),
        }
    }
    if found.is_empty() {
        bail!("{failures}");
    }
    println!("{}", serde_json::to_string_pretty(&found)?);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use host::process::Process;
    use local::local_cluster::layout::{Cluster, Files};

    #[test]
    fn the_agent_of_this_machine_is_found() {
        let dir = tempfile::tempdir().unwrap();
        let defaults = Defaults::below(dir.path());
        let found = || cluster_or_agent(defaults.local(), defaults.agent());
        assert_eq!(found(), defaults.local());
        std::fs::create_dir(defaults.agent()).unwrap();
        std::fs::write(defaults.agent().join(AGENT_SOCKET), "").unwrap();
        assert_eq!(found(), defaults.agent());
        // A running local cluster takes precedence.
        let files = Files { root: defaults.local() };
        let cluster = Cluster::sample();
        std::fs::create_dir_all(defaults.local().join("run")).unwrap();
        std::fs::write(files.cluster(), serde_json::to_vec(&cluster).unwrap()).unwrap();
        assert_eq!(found(), defaults.agent(), "it is stopped");
        std::fs::write(files.process("balancer"), serde_json::to_vec(&Process::own().unwrap()).unwrap())
            .unwrap();
        assert_eq!(found(), defaults.local());
        let target = Target { named_dir: None, data_dir: Some("/given".into()), nodes: Vec::new() };
        assert_eq!(directory(&target).unwrap(), Path::new("/given"));
    }
}
