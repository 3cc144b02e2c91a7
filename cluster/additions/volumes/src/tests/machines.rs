//! The machines of the model. Nodes have numbers in place of files, but their jobs use real repositories, through the relay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::Status;
use bytes::Bytes;
use fake_api::Request;
use file_tree::Control;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use rules::volume_transfer::{Place, SourceRequest};
use serde_json::{Value, from_value, json};
use tokio::runtime::Handle;
use volume_data::repository::{Files, Repository};

use crate::backups::Relay;
use crate::identity::Identity;
use crate::protocol::{
    DirectoryList, JobOutcome, JobRequest, JobStatus, RelayFile, RepositoryRef, Task, relay_path,
};

#[derive(Clone, Default)]
pub struct Directory {
    /// The number of the last write.
    pub content: u64,
    pub is_used: bool,
    pub identity: Option<Identity>,
    pub seal: Option<SourceRequest>,
}

#[derive(Default)]
pub struct Machines {
    pub directories: BTreeMap<Place, Directory>,
    pub kept: BTreeMap<Place, u64>,
    pub down: BTreeSet<String>,
    /// The relays of the running servers, and the one that makes backups.
    pub relays: BTreeMap<String, Relay>,
    pub leader: String,
    /// Runs when a node has uploaded the next backup.
    pub interruption: Option<Box<dyn FnOnce() + Send>>,
}

pub type Shared = Arc<Mutex<Machines>>;

/// Answers the requests for nodes, and for the list of servers.
pub fn respond(shared: &Shared, request: &Request) -> Option<Result<Value, Status>> {
    let mut machines = shared.lock();
    if request.path == "/trireme/v1/servers" {
        return Some(Ok(machines.relays.keys().map(|name| json!({"name": name, "address": ""})).collect()));
    }
    let (node, rest) = request.path.strip_prefix("/api/v1/nodes/")?.split_once("/proxy/localVolumes/")?;
    if machines.down.contains(node) {
        return Some(Err(Status::failure(503, "ServiceUnavailable", "the node is down")));
    }
    let (directory, verb) = rest.split_once('/').unwrap_or((rest, ""));
    let place = Place { node: node.to_owned(), directory: directory.to_owned() };
    let (body, is_kept) = (request.body.clone(), machines.kept.contains_key(&place));
    match (request.method.as_str(), verb, machines.directories.get_mut(&place)) {
        ("PUT", "directories", _) => return Some(Ok(json!(machines.list(node)))),
        ("GET", "kept", stored) => {
            let state = stored.map_or(if is_kept { "kept" } else { "missing" }, |_| "inPlace");
            return Some(Ok(json!({"state": state})));
        }
        ("PUT", "identity", Some(stored)) => stored.identity = from_value(body).unwrap(),
        ("PUT", "source", Some(stored)) if body["seal"] == true => stored.seal = from_value(body).unwrap(),
        ("DELETE", "source", Some(stored)) => {
            drop(stored.seal.take_if(|seal| seal.transfer == request.query["transfer"]))
        }
        ("DELETE", "", Some(stored)) => {
            let content = stored.content;
            machines.directories.remove(&place);
            machines.kept.insert(place, content);
        }
        _ => {}
    }
    Some(Ok(json!({"inUse": false})))
}

impl Machines {
    fn list(&self, node: &str) -> DirectoryList {
        let mut list = DirectoryList::default();
        for (Place { directory, .. }, stored) in
            self.directories.iter().filter(|(place, _)| place.node == node)
        {
            list.directories.push(directory.clone());
            list.used.extend(stored.is_used.then(|| directory.clone()));
            list.sealed_by.extend(stored.seal.clone().map(|seal| (directory.clone(), seal)));
            list.identities.extend(stored.identity.clone().map(|identity| (directory.clone(), identity)));
        }
        list
    }
}

/// Runs a job to its end. Blocks.
pub fn run_job(shared: &Shared, place: &Place, request: JobRequest) -> JobStatus {
    match run(shared, &Handle::current(), place, request) {
        Ok(snapshot) => {
            let path = format!("/volumes/{}", place.directory).into();
            JobStatus::Done(JobOutcome { path, snapshot, ..JobOutcome::default() })
        }
        Err(error) => JobStatus::Failed {
            is_damage: error.kind() == io::ErrorKind::InvalidData,
            reason: error.to_string(),
        },
    }
}

/// Runs a job. Returns the snapshot of a backup.
fn run(shared: &Shared, runtime: &Handle, place: &Place, request: JobRequest) -> io::Result<String> {
    let content_of = |place: &Place| {
        let machines = shared.lock();
        match machines.directories.get(place) {
            Some(stored) if !machines.down.contains(&place.node) => Ok(stored.content),
            _ => Err(io::Error::other("no such directory")),
        }
    };
    let content = match request.task {
        Task::Backup { repository, .. } => {
            let tree = tempfile::tempdir()?;
            std::fs::write(tree.path().join("last"), content_of(place)?.to_string())?;
            // Later backups share this file with earlier ones.
            std::fs::write(tree.path().join("constant"), "the same in all backups")?;
            let saved =
                open(shared, runtime, place, &repository)?.back_up(tree.path(), None, Control::UNLIMITED)?;
            shared.lock().interruption.take().into_iter().for_each(|interrupt| interrupt());
            return Ok(saved.snapshot);
        }
        _ if content_of(place).is_ok() => return Ok(String::new()),
        Task::Copy { node, directory, is_final: true, .. } => content_of(&Place { node, directory })?,
        Task::Copy { .. } => return Ok(String::new()),
        Task::Restore { repository, snapshot, .. } => {
            read(&open(shared, runtime, place, &repository)?, &snapshot)?
        }
        Task::Recover { directory } => {
            let kept = shared.lock().kept.remove(&Place { node: place.node.clone(), directory });
            kept.ok_or(io::ErrorKind::InvalidData)?
        }
    };
    shared
        .lock()
        .directories
        .insert(place.clone(), Directory { content, identity: request.identity, ..Directory::default() });
    Ok(String::new())
}

/// Restores a snapshot, and returns its content.
fn read(repository: &Repository, snapshot: &str) -> io::Result<u64> {
    let stage = tempfile::tempdir()?;
    let tree = repository.restore(snapshot, stage.path(), Control::UNLIMITED)?;
    std::fs::read_to_string(tree.join("last"))?.parse().map_err(io::Error::other)
}

fn open(
    shared: &Shared,
    runtime: &Handle,
    place: &Place,
    repository: &RepositoryRef,
) -> io::Result<Repository> {
    let machines = shared.lock();
    let server = if repository.server.starts_with("run_") { &machines.leader } else { &repository.server };
    let relay = machines.relays.get(server).cloned().ok_or_else(|| io::Error::other("the server is gone"))?;
    drop(machines);
    let path = relay_path(&repository.server, &repository.name);
    let files = RelayFiles { relay, node: place.node.clone(), path, runtime: runtime.clone() };
    let password = String::from_utf8(files.send("GET", "password", Vec::new())?).unwrap();
    Repository::open(Arc::new(files), &password)
}

struct RelayFiles {
    relay: Relay,
    node: String,
    path: String,
    runtime: Handle,
}

impl RelayFiles {
    fn send(&self, method: &str, file: &str, body: Vec<u8>) -> io::Result<Vec<u8>> {
        let request = http::Request::builder().method(method).uri(format!("{}/{file}", self.path));
        let request = request.body(stream::iter([Ok(Bytes::from(body))]).boxed()).unwrap();
        self.runtime.block_on(async {
            let response = self
                .relay
                .serve(self.node.clone(), request)
                .await
                .map_err(|status| io::Error::other(status.message))?;
            Ok(response.into_body().try_collect::<Vec<_>>().await?.concat())
        })
    }
}

impl Files for RelayFiles {
    fn list(&self, kind: &str) -> io::Result<Vec<(String, u64)>> {
        let files: Vec<RelayFile> = serde_json::from_slice(&self.send("GET", kind, Vec::new())?)?;
        Ok(files.into_iter().map(|file| (file.id, file.bytes)).collect())
    }

    fn read(&self, kind: &str, id: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let query = range.map(|range| format!("?offset={}&length={}", range.start, range.end - range.start));
        self.send("GET", &format!("{kind}/{id}{}", query.unwrap_or_default()), Vec::new())
    }

    fn add(&self, kind: &str, id: &str, content: Vec<u8>) -> io::Result<()> {
        self.send("PUT", &format!("{kind}/{id}"), content).map(drop)
    }

    fn remove(&self, _: &str, _: &str) -> io::Result<()> {
        unreachable!("a node deletes no file")
    }
}

/// Returns the files below a directory.
pub fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}
