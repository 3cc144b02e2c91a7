//! Loads the routing table when its file is replaced.

use super::{routing::Routing, state::State};
use crate::config::Config;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use std::{io, os::fd::OwnedFd, path::Path, sync::Arc};
use tokio::io::{Interest, unix::AsyncFd};

/// Changes in the directory of the file. In a volume, a link beside the file is replaced, and not the file.
pub struct Changes(AsyncFd<OwnedFd>);

impl Changes {
    pub fn watch(file: &Path) -> io::Result<Self> {
        let directory =
            file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let watcher = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        inotify::add_watch(&watcher, directory, WatchFlags::MOVED_TO)?;
        // SAFETY: an `OwnedFd` keeps its descriptor open, and never gives it away, until it is dropped.
        Ok(Self(unsafe { AsyncFd::register(watcher) }?))
    }

    pub async fn next(&mut self) {
        let read = |watcher: &OwnedFd| Ok(rustix::io::read(watcher, &mut [0_u8; 4096])?);
        self.0.async_io(Interest::READABLE, read).await.expect("an inotify descriptor is readable");
    }
}

pub async fn load(state: &Arc<State>, file: &Path) -> io::Result<()> {
    let (file, previous) = (file.to_owned(), state.routing.load_full());
    let work =
        move || Routing::new(Config::decode(&std::fs::read(file)?)?, &previous).map_err(io::Error::other);
    let routing = Arc::new(tokio::task::spawn_blocking(work).await??);
    let previous = state.routing.swap(routing.clone());
    previous.routes_without(&routing).for_each(|route| state.metrics.forget(route));
    state.metrics.loads.with_label_values(&["success"]).inc();
    let endpoints: usize = routing.config.upstreams.iter().map(|upstream| upstream.endpoints.len()).sum();
    tracing::info!(rules = routing.config.rules.len(), endpoints, "routing table loaded");
    Ok(())
}

pub async fn reload(state: &Arc<State>, file: &Path) {
    if let Err(error) = load(state, file).await {
        state.metrics.loads.with_label_values(&["failure"]).inc();
        tracing::error!(%error, "cannot load the routing table, the previous one stays in use");
    }
}
