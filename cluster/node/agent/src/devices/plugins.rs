//! Registration of device plugins, and the devices that they report.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use grpc::{Code, RpcError};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::checkpoint::Checkpoint;
use super::messages::{Device, DevicePluginOptions, ListAndWatchResponse, RegisterRequest};
use crate::common::plugin_registry::{self, PluginHandler, PluginInfo, RegistrationError};

const VERSION: &str = "v1beta1";
pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// A plugin may register before it listens: number of attempts to connect, and the pause between them.
const CONNECT_ATTEMPTS: usize = 100;
const CONNECT_PAUSE: Duration = Duration::from_millis(100);

/// Connected device plugin.
pub struct Plugin {
    pub client: grpc::Client,
    pub options: DevicePluginOptions,
}

/// Extended resource of a device plugin.
#[derive(Clone, Default)]
pub struct Resource {
    /// `None` while it is not connected: then no device is allocatable.
    pub plugin: Option<Arc<Plugin>>,
    /// Devices that it reported last.
    pub devices: Vec<Device>,
}

impl Resource {
    pub fn allocatable(&self) -> impl Iterator<Item = &Device> {
        self.devices.iter().filter(|device| self.plugin.is_some() && device.health == "Healthy")
    }
}

/// Resources by name.
pub type Resources = BTreeMap<String, Resource>;

pub struct DevicePlugins {
    pub resources: watch::Sender<Resources>,
    checkpoint: Arc<Checkpoint>,
}

impl DevicePlugins {
    pub fn new(checkpoint: Arc<Checkpoint>) -> Arc<DevicePlugins> {
        let known =
            checkpoint.state().resources.iter().map(|name| (name.clone(), Resource::default())).collect();
        Arc::new(DevicePlugins { resources: watch::Sender::new(known), checkpoint })
    }

    /// Serves `kubelet.sock` in `dir`. Returns only if it cannot be created.
    pub async fn serve(self: Arc<Self>, dir: PathBuf) -> io::Result<()> {
        std::fs::create_dir_all(&dir)?;
        // Running plugins register again when their socket is removed.
        plugin_registry::sockets(&dir)?.keys().try_for_each(std::fs::remove_file)?;
        let (registered, mut registrations) = mpsc::unbounded_channel();
        let handler = Arc::new(move |method: &str, request| {
            if method != "/v1beta1.Registration/Register" {
                return Err(grpc::unimplemented(method));
            }
            let request: RegisterRequest = grpc::decode(request)?;
            let checked = check(&request.resource_name, std::slice::from_ref(&request.version));
            checked.map_err(|message| RpcError { code: Code::InvalidArgument, message })?;
            // The receiver lives as long as the server.
            let _ = registered.send(request);
            Ok(grpc::respond(&()))
        });
        let mut server = grpc::serve(grpc::listen(&dir.join("kubelet.sock"))?, handler);
        let mut plugins = JoinSet::new();
        loop {
            tokio::select! {
                never = &mut server => match never {},
                Some(RegisterRequest { resource_name, endpoint, .. }) = registrations.recv() => {
                    let this = self.clone();
                    let socket = dir.join(endpoint);
                    plugins.spawn(async move { this.follow_devices(&resource_name, &socket).await });
                }
                Some(_) = plugins.join_next() => {}
            }
        }
    }

    async fn follow_devices(&self, resource: &str, socket: &Path) {
        match self.list_and_watch(resource, socket).await {
            Ok(()) => tracing::info!(resource, "device plugin ended"),
            Err(error) => tracing::warn!(resource, error, "device plugin disconnected"),
        }
    }

    async fn list_and_watch(&self, name: &str, socket: &Path) -> Result<(), String> {
        let plugin = Arc::new(connect(socket).await.map_err(|error| error.to_string())?);
        let known = name.to_owned();
        self.checkpoint.update(move |state| state.resources.extend([known])).await?;
        let lists = plugin.client.stream::<ListAndWatchResponse>("/v1beta1.DevicePlugin/ListAndWatch", ());
        let mut lists = lists.await.map_err(|error| error.to_string())?;
        tracing::info!(resource = name, "device plugin connected");
        let _connection = Connection { resources: &self.resources, plugin: &plugin };
        let mut is_first = true;
        while let Some(list) = lists.next().await {
            let mut devices = list.map_err(|error| error.to_string())?.devices;
            devices.sort_unstable_by(|a, b| a.id.cmp(&b.id));
            devices.dedup_by(|a, b| a.id == b.id);
            self.resources.send_modify(|resources| {
                let resource = resources.entry(name.to_owned()).or_default();
                // During an update, the old process of the plugin may still send a list.
                if std::mem::take(&mut is_first)
                    || resource.plugin.as_ref().is_none_or(|current| Arc::ptr_eq(current, &plugin))
                {
                    *resource = Resource { plugin: Some(plugin.clone()), devices };
                }
            });
        }
        Ok(())
    }
}

/// Marks a plugin as disconnected when it is dropped, unless another one has replaced it.
struct Connection<'a> {
    resources: &'a watch::Sender<Resources>,
    plugin: &'a Arc<Plugin>,
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        self.resources.send_modify(|resources| {
            for resource in resources.values_mut() {
                resource.plugin.take_if(|plugin| Arc::ptr_eq(plugin, self.plugin));
            }
        });
    }
}

async fn connect(socket: &Path) -> Result<Plugin, RpcError> {
    let client = grpc::Client::new(socket);
    let mut attempts = 1..CONNECT_ATTEMPTS;
    loop {
        match client.call("/v1beta1.DevicePlugin/GetDevicePluginOptions", (), CALL_TIMEOUT).await {
            Err(error) if error.code == Code::Unavailable && attempts.next().is_some() => {
                tokio::time::sleep(CONNECT_PAUSE).await
            }
            result => return result.map(|options| Plugin { client, options }),
        }
    }
}

fn check(resource: &str, versions: &[String]) -> Result<(), String> {
    if !versions.iter().any(|version| version == VERSION) {
        return Err(format!(
            "device plugin API versions {versions:?} are not supported: {VERSION} is required"
        ));
    }
    if !is_extended(resource) || !api::formats::names::qualified(resource).is_empty() {
        return Err(format!("the ResourceName {resource:?} is invalid: use a name such as example.com/gpu"));
    }
    Ok(())
}

/// Returns whether a name is that of an extended resource.
pub fn is_extended(resource: &str) -> bool {
    resource.contains('/') && !resource.contains("kubernetes.io/")
}

#[async_trait]
impl PluginHandler for DevicePlugins {
    fn plugin_type(&self) -> &'static str {
        "DevicePlugin"
    }

    async fn register(&self, _: &Path, plugin: &PluginInfo) -> Result<(), RegistrationError> {
        check(&plugin.name, &plugin.supported_versions).map_err(RegistrationError::Refused)
    }

    async fn follow(&self, plugin: &PluginInfo) {
        self.follow_devices(&plugin.name, Path::new(&plugin.endpoint)).await;
    }
}
