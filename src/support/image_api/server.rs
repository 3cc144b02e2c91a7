//! Server side of an agent's image socket.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use agent::PodImages;
use anyhow::{Context, Result, bail};
use base::Secret;
use runtime::{ImageError, ImageInfo, NeededImages, PullError, RegistryAuth, Removal, Runtime};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::task::JoinHandle;

use super::{Image, Request, Response};

/// Maximum size of a request.
const MAX_REQUEST_BYTES: u64 = 64 << 10;
/// Minimum interval between progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const LISTEN_RETRY: Duration = Duration::from_millis(100);
/// Name prefix of the images that are built into the program.
const BUILT_IN_PREFIX: &str = "docker.io/trireme/";

/// Serves requests at `path` until the returned task is aborted.
pub fn serve(path: &Path, runtime: Arc<Runtime>, pods: Arc<PodImages>) -> Result<JoinHandle<()>> {
    let mut listener = match grpc::listen(path) {
        // Only a running agent can free space.
        Err(error) if runtime::is_disk_full(&error) => {
            tracing::warn!(%error, socket = %path.display(), "image commands wait for a free inode");
            Err(error)
        }
        listener => Ok(listener.with_context(|| format!("listen on {}", path.display()))?),
    };
    let path = path.to_owned();
    tokio::spawn(unpack_missed(runtime.clone()));
    Ok(tokio::spawn(async move {
        let listener = loop {
            match listener {
                Ok(listener) => break listener,
                Err(_) => tokio::time::sleep(LISTEN_RETRY).await,
            }
            listener = grpc::listen(&path);
        };
        loop {
            let Ok((stream, _)) = listener.accept().await else { continue };
            let runtime = runtime.clone();
            let pods = pods.clone();
            tokio::spawn(async move {
                if let Err(error) = handle(stream, &runtime, &pods).await {
                    tracing::debug!("image request failed: {error:#}");
                }
            });
        }
    }))
}

/// Unpacks the images that were loaded while the agent did not run. Pods do not depend on it: they unpack theirs.
async fn unpack_missed(runtime: Arc<Runtime>) {
    let images = match runtime.loaded_images().await {
        Ok(images) => images,
        Err(error) => return tracing::warn!(%error, "cannot list the loaded images"),
    };
    for image in images {
        if let Err(error) = runtime.loaded_image(&image.name).await {
            tracing::warn!(image = %image.name, %error, "cannot unpack a loaded image");
        }
    }
}

async fn load(names: &[String], runtime: &Runtime, pods: &PodImages) -> Result<Vec<ImageInfo>> {
    let mut images = BTreeMap::new();
    for name in names {
        let image = runtime.loaded_image(name).await?.with_context(|| {
            format!(
                "{name} is not among the agent's loaded images: stop this local cluster, and start it again"
            )
        })?;
        images.insert(image.id.clone(), image);
    }
    pods.retry_missing();
    Ok(images.into_values().collect())
}

/// Removes an image. A loaded one that this node has not unpacked needs no removal.
async fn remove(image: &str, removal: Removal<'_>, runtime: &Runtime) -> Result<()> {
    let result = runtime.remove_image(image, removal).await;
    if matches!(result, Err(ImageError::NotFound(_))) {
        let loaded = runtime.loaded_images().await?;
        if loaded.iter().any(|loaded| loaded.is_selected_by(image)) {
            return Ok(());
        }
    }
    Ok(result?)
}

async fn handle(stream: UnixStream, runtime: &Runtime, pods: &PodImages) -> Result<()> {
    let (reader, mut writer) = stream.into_split();
    let mut line = String::new();
    BufReader::new(reader.take(MAX_REQUEST_BYTES)).read_line(&mut line).await?;
    let result = match serde_json::from_str(&line) {
        Ok(request) => execute(request, runtime, pods, &mut writer).await,
        Err(error) => Err(error).context("invalid request: client and agent may be of different releases"),
    };
    send(&mut writer, &result.unwrap_or_else(|error| Response::Error(format!("{error:#}")))).await
}

async fn send(writer: &mut OwnedWriteHalf, response: &Response) -> Result<()> {
    Ok(writer.write_all((serde_json::to_string(response)? + "\n").as_bytes()).await?)
}

async fn execute(
    request: Request,
    runtime: &Runtime,
    pods: &PodImages,
    writer: &mut OwnedWriteHalf,
) -> Result<Response> {
    let images = match request {
        Request::List => runtime.images(),
        Request::Pull { image, user } => return pull(&image, user, runtime, writer).await,
        Request::Import { path } => runtime.import_archive(&path).await?,
        Request::Load { names } => load(&names, runtime, pods).await?,
        Request::Inspect { image } => return Ok(Response::Details(runtime.image_details(&image)?)),
        Request::Remove { image, force } => {
            let before = runtime.images();
            if force {
                remove(&image, Removal::Forced, runtime).await?;
            } else {
                remove(&image, Removal::Unneeded(&pods.needed().await?), runtime).await?;
            }
            removed(before, runtime, &image)
        }
        Request::Prune => prune(runtime, &pods.needed().await?).await?,
    };
    Ok(Response::Images(images.into_iter().map(summary).collect()))
}

async fn pull(
    image: &str,
    user: Option<(String, Secret)>,
    runtime: &Runtime,
    writer: &mut OwnedWriteHalf,
) -> Result<Response> {
    let auth = user.map(|(username, password)| RegistryAuth { username, password, token: None });
    let pull = runtime.begin_pull_for(runtime::image::Requester::User, image, auth.as_slice())?;
    let mut progress = pull.progress.clone();
    let mut result = std::pin::pin!(pull.finish());
    loop {
        let changed = async {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            progress.changed().await
        };
        tokio::select! {
            result = &mut result => return match result {
                Ok(pulled) => Ok(Response::Images(vec![summary(pulled.image)])),
                Err(error) if matches!(error.last(), PullError::Unreachable { .. }) => {
                    bail!("{error}. Without a registry, use `trireme image load`")
                }
                Err(error) => Err(error.into()),
            },
            Ok(()) = changed => {}
        }
        let current = *progress.borrow_and_update();
        send(writer, &Response::Progress(current)).await?;
    }
}

/// Returns the removed images. If only one of an image's names was removed, returns an image with that name.
fn removed(before: Vec<ImageInfo>, runtime: &Runtime, name: &str) -> Vec<ImageInfo> {
    let after: BTreeSet<String> = runtime.images().into_iter().map(|image| image.id).collect();
    let mut removed: Vec<ImageInfo> = before.into_iter().filter(|image| !after.contains(&image.id)).collect();
    if removed.is_empty() {
        removed.push(ImageInfo { names: vec![name.to_owned()], ..ImageInfo::default() });
    }
    removed
}

/// Removes the images that no container or pod of this node uses, except pinned ones.
async fn prune(runtime: &Runtime, needed: &NeededImages) -> Result<Vec<ImageInfo>> {
    let mut removed = Vec::new();
    for image in runtime.images() {
        if runtime.is_pinned(&image.id) || image.names.iter().any(|name| name.starts_with(BUILT_IN_PREFIX)) {
            continue;
        }
        match runtime.remove_image(&image.id, Removal::Unneeded(needed)).await {
            Ok(()) => removed.push(image),
            Err(ImageError::NotFound(_) | ImageError::InUse { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(removed)
}

fn summary(image: ImageInfo) -> Image {
    Image { id: image.id, names: image.names, size: image.size }
}
