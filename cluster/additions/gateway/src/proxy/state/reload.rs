//! Loads the routing table and the changed endpoints when their files are replaced.

use super::{State, routing::Routing};
use crate::config::{
    Address, HOST_PORTS_FILE,
    files::{self, EndpointChanges},
};
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use std::{
    collections::BTreeMap,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::io::{Interest, unix::AsyncFd};

/// Changes in directories. In a volume, a link beside the files is replaced, and not the files.
pub struct Changes(AsyncFd<OwnedFd>);

impl Changes {
    /// Watches the directories of these files.
    pub fn watch(files: impl IntoIterator<Item = PathBuf>) -> io::Result<Self> {
        let watcher = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        for file in files {
            let directory = file.parent().filter(|parent| !parent.as_os_str().is_empty());
            inotify::add_watch(&watcher, directory.unwrap_or(Path::new(".")), WatchFlags::MOVED_TO)?;
        }
        // SAFETY: an `OwnedFd` keeps its descriptor open, and never gives it away, until it is dropped.
        Ok(Self(unsafe { AsyncFd::register(watcher) }?))
    }

    pub async fn next(&mut self) {
        let drain = |watcher: &OwnedFd| Ok(rustix::io::read(watcher, &mut [0_u8; 4096])?);
        self.0.async_io(Interest::READABLE, drain).await.expect("an inotify descriptor is readable");
    }
}

/// In a volume, reads behind the link that is replaced. The link for a new file follows later, without such a change.
fn read(file: &Path) -> io::Result<Vec<u8>> {
    let behind_link = file.with_file_name("..data").join(file.file_name().unwrap_or_default());
    std::fs::read(behind_link).or_else(|_| std::fs::read(file))
}

pub struct Loader {
    pub state: Arc<State>,
    pub routes: PathBuf,
    pub parts: Option<PathBuf>,
    pub endpoints: Option<PathBuf>,
    /// Also serializes the changes of the state's table.
    pub changes: Mutex<AppliedChanges>,
}

#[derive(Default)]
pub struct AppliedChanges {
    latest: EndpointChanges,
    /// The latest changes, and earlier ones until the table that contains them is loaded.
    in_use: BTreeMap<String, Vec<Address>>,
}

#[derive(PartialEq)]
pub enum Table {
    /// A part has not arrived.
    Incomplete,
    Unchanged,
    New,
}

impl Loader {
    pub async fn load(self: &Arc<Self>) -> io::Result<Table> {
        let loader = self.clone();
        tokio::task::spawn_blocking(move || loader.load_table()).await?
    }

    pub async fn reload(self: &Arc<Self>) -> Table {
        self.load().await.unwrap_or_else(|error| {
            self.state.metrics.loads.with_label_values(&["failure"]).inc();
            tracing::error!(%error, "cannot load the routing table, the previous one stays in use");
            Table::Unchanged
        })
    }

    fn load_table(&self) -> io::Result<Table> {
        let file = read(&self.routes)?;
        self.load_host_ports();
        let previous = self.state.routing.load_full();
        let digest = files::digest(&file);
        if digest == previous.digest {
            return Ok(Table::Unchanged);
        }
        let read_part = |name: &str| read(&self.parts.as_ref().ok_or(io::ErrorKind::NotFound)?.join(name));
        let config = match files::load(&file, read_part) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::info!("waiting for parts of the routing table");
                return Ok(Table::Incomplete);
            }
            loaded => loaded?,
        };
        crate::pattern::forget_unused();
        let routing = Arc::new(Routing::new(config, digest, &previous).map_err(io::Error::other)?);
        let mut changes = self.changes.lock();
        changes.apply(&routing);
        self.state.routing.store(routing.clone());
        drop(changes);
        self.state.routing_changed.notify_waiters();
        previous.routes_without(&routing).for_each(|route| self.state.metrics.forget(route));
        let endpoints: usize = routing.config.upstreams.iter().map(|upstream| upstream.endpoints.len()).sum();
        tracing::info!(rules = routing.config.rules.len(), endpoints, "routing table loaded");
        Ok(Table::New)
    }

    fn load_host_ports(&self) {
        match read(&self.routes.with_file_name(HOST_PORTS_FILE)).and_then(|bytes| files::decode(&bytes)) {
            Ok(ports) => self.state.host_ports.store(Arc::new(ports)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.state.host_ports.store(Arc::default())
            }
            Err(error) => tracing::error!(%error, "cannot load the host ports"),
        }
    }

    /// Applies the file of changed endpoints, if it exists. The work does not depend on the size of the table.
    pub fn load_endpoints(&self) {
        let Some(file) = &self.endpoints else { return };
        match read(file).and_then(|bytes| files::decode(&bytes)) {
            Ok(latest) => {
                let mut changes = self.changes.lock();
                changes.latest = latest;
                changes.apply(&self.state.routing.load());
                self.state.routing_changed.notify_waiters();
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::error!(%error, "cannot load the changed endpoints"),
        }
    }
}

impl AppliedChanges {
    fn apply(&mut self, routing: &Routing) {
        if self.latest.table == routing.digest {
            let ended = self.in_use.extract_if(.., |name, _| !self.latest.upstreams.contains_key(name));
            ended.for_each(|(name, _)| routing.set_endpoints(&name, None));
        }
        self.in_use.extend(self.latest.upstreams.clone());
        self.in_use.iter().for_each(|(name, endpoints)| routing.set_endpoints(name, Some(endpoints)));
    }
}
