//! Registration of plugins that create a socket in `plugins_registry`: CSI drivers, DRA drivers and some device plugins.
//!
//! A restarted plugin replaces its socket by another of the same name. It is registered again.

use std::collections::{HashMap, HashSet};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use base::Backoff;
use grpc::RpcError;
use rustix::fs::inotify::WatchFlags;
use tokio::task::{AbortHandle, JoinSet};

use crate::common::inotify::Watch;

const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(30));
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// `pluginregistration.PluginInfo`.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PluginInfo {
    #[prost(string, tag = "1")]
    pub r#type: String,
    #[prost(string, tag = "2")]
    pub name: String,
    #[prost(string, tag = "3")]
    pub endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub supported_versions: Vec<String>,
}

/// `pluginregistration.RegistrationStatus`.
#[derive(Clone, PartialEq, prost::Message)]
struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub plugin_registered: bool,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    /// The plugin is notified. It usually exits to be restarted.
    #[error("{0}")]
    Refused(String),
    /// A restart of the plugin would not help: the API failed, or the plugin has only just created its socket.
    #[error("{0}")]
    Temporary(String),
}

/// Handles the plugins of one type.
#[async_trait]
pub trait PluginHandler: Send + Sync {
    /// Returns the type, such as `CSIPlugin`.
    fn plugin_type(&self) -> &'static str;

    /// Registers the plugin that has created `socket`. Its endpoint is set.
    async fn register(&self, socket: &Path, plugin: &PluginInfo) -> Result<(), RegistrationError>;

    /// Runs after the registration, at most until the socket is removed.
    async fn follow(&self, _plugin: &PluginInfo) {}

    /// Unregisters the plugins that have none of these sockets. Returns `false` if it has to be called again.
    async fn retain(&self, _sockets: &HashSet<PathBuf>) -> bool {
        true
    }
}

/// Registers the plugins in `dir`. Never returns: if the directory cannot be watched, the node still runs other pods.
pub async fn run(dir: PathBuf, handlers: Vec<Arc<dyn PluginHandler>>) {
    if let Err(error) = watch(&dir, handlers).await {
        tracing::error!(%error, dir = %dir.display(), "plugin directory not watched: no new drivers");
    }
    std::future::pending().await
}

async fn watch(dir: &Path, handlers: Vec<Arc<dyn PluginHandler>>) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    let changes = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::MOVED_TO;
    let watch = Watch::new(&[(dir, changes)])?;
    let mut known: HashMap<PathBuf, (Identity, AbortHandle)> = HashMap::new();
    let mut tasks = JoinSet::new();
    loop {
        let found = sockets(dir)?;
        known.retain(|socket, (identity, task)| {
            let is_there = found.get(socket) == Some(&*identity);
            if !is_there {
                task.abort();
                tracing::info!(socket = %socket.display(), "plugin socket removed");
            }
            is_there
        });
        for (socket, identity) in &found {
            if !known.contains_key(socket) {
                known.insert(
                    socket.clone(),
                    (*identity, tasks.spawn(register(socket.clone(), handlers.clone()))),
                );
            }
        }
        let found = found.into_keys().collect();
        let mut is_complete = true;
        for handler in &handlers {
            is_complete &= handler.retain(&found).await;
        }
        tokio::select! {
            changed = watch.changed() => changed?,
            Some(_) = tasks.join_next() => {}
            () = tokio::time::sleep(BACKOFF.longest()), if !is_complete => {}
        }
    }
}

/// Identifies a socket among others of the same name: inode and its last change.
type Identity = (u64, i64, i64);

/// Returns the sockets in a directory.
pub fn sockets(dir: &Path) -> io::Result<HashMap<PathBuf, Identity>> {
    let mut found = HashMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        match std::fs::symlink_metadata(&path) {
            Ok(file) if file.file_type().is_socket() => {
                found.insert(path, (file.ino(), file.ctime(), file.ctime_nsec()));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(found)
}

/// Registers the plugin at `socket`, retrying until it succeeds.
async fn register(socket: PathBuf, handlers: Vec<Arc<dyn PluginHandler>>) {
    let mut backoff = BACKOFF;
    while let Err(error) = register_and_follow(&socket, &handlers).await {
        tracing::warn!(socket = %socket.display(), %error, "plugin not registered");
        if let RegistrationError::Refused(reason) = error {
            // The plugin may be gone. It is queried again in any case.
            let _ = notify(&socket, reason).await;
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn register_and_follow(
    socket: &Path,
    handlers: &[Arc<dyn PluginHandler>],
) -> Result<(), RegistrationError> {
    let temporary = |error: RpcError| RegistrationError::Temporary(error.to_string());
    let method = "/pluginregistration.Registration/GetInfo";
    let mut plugin: PluginInfo =
        grpc::Client::new(socket).call(method, (), CALL_TIMEOUT).await.map_err(temporary)?;
    if plugin.endpoint.is_empty() {
        plugin.endpoint = socket.to_string_lossy().into_owned();
    }
    let Some(handler) = handlers.iter().find(|handler| handler.plugin_type() == plugin.r#type) else {
        return Err(RegistrationError::Refused(format!(
            "{} plugins are not supported by this node",
            plugin.r#type
        )));
    };
    handler.register(socket, &plugin).await?;
    notify(socket, String::new()).await.map_err(temporary)?;
    tracing::info!(name = plugin.name, r#type = plugin.r#type, "plugin registered");
    handler.follow(&plugin).await;
    Ok(())
}

/// Notifies the plugin at `socket` of the result of its registration. An empty `error` means success.
async fn notify(socket: &Path, error: String) -> Result<(), RpcError> {
    let status = RegistrationStatus { plugin_registered: error.is_empty(), error };
    let method = "/pluginregistration.Registration/NotifyRegistrationStatus";
    grpc::Client::new(socket).call(method, status, CALL_TIMEOUT).await
}
