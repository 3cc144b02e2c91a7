//! `trireme image load` and `import`. A local cluster keeps the images for all its nodes; another agent imports them.
//!
//! These commands never enter the user namespace of a cluster, in which an engine would not find its images. The files and
//! sockets that they use belong to the user.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use runtime::image::{LoadedImage, LoadedImages};

use super::{Target, change, directory, engine, report, send_all};
use crate::support::image_api::{Request, Response};
use host::data_dir::{self, Kind};
use local::local_cluster;
use local::local_cluster::layout::Files;

/// Name of a temporary archive, before the ID of its process.
const TEMPORARY_PREFIX: &str = ".import-";

/// The nodes that get images.
pub struct Destination<'a> {
    target: &'a Target,
    directory: PathBuf,
    /// Loaded images of a local cluster; `None` if only the selected agents are changed.
    loaded: Option<LoadedImages>,
}

impl<'a> Destination<'a> {
    pub fn new(target: &'a Target) -> Result<Self> {
        let directory = directory(target)?;
        if data_dir::kind(&directory) != Some(Kind::LocalCluster) {
            // Fails before an engine writes a large archive.
            super::agents(target)?;
            return Ok(Destination { target, directory, loaded: None });
        }
        let files = Files { root: directory };
        let owner = files.cluster().metadata()?.uid();
        // The nodes could not read the files of another user, also not those of root.
        ensure!(
            owner == rustix::process::geteuid().as_raw(),
            "the cluster in {} belongs to the user with ID {owner}: run the command {}",
            files.root.display(),
            if owner == 0 { "with sudo" } else { "as that user" }
        );
        let loaded = target.nodes.is_empty().then(|| LoadedImages::new(files.loaded_images()));
        Ok(Destination { target, directory: files.root, loaded })
    }

    /// Adds the images of an archive, or else the image of that name.
    pub async fn import(&self, source: &Path) -> Result<()> {
        if source.is_file() { self.add_file(source).await } else { self.load(source, None).await }
    }

    /// Adds an image of an engine, or else those of an archive. A program often has the name of its image.
    pub async fn load(&self, source: &Path, engine: Option<&str>) -> Result<()> {
        let Some(name) = image_name(source) else { return self.add_file(source).await };
        let image = match engine::find(name, engine).await {
            Err(_) if source.is_file() => return self.add_file(source).await,
            found => found?,
        };
        println!("Taking {name} from {}.", image.engine);
        let (temporary, file) = self.temporary_file()?;
        image.save(file).await?;
        self.add(&temporary.0, image.name.as_deref()).await
    }

    /// Removes loaded images from a local cluster, so that its nodes do not get them again.
    pub fn unload(&self, is_removed: impl Fn(&LoadedImage) -> bool) -> Result<()> {
        match &self.loaded {
            Some(loaded) if loaded.list()?.iter().any(&is_removed) => Ok(loaded.remove(is_removed)?),
            _ => Ok(()),
        }
    }

    /// Removes the loaded images that no node has.
    pub async fn unload_absent(&self) -> Result<()> {
        let Some(loaded) = &self.loaded else { return Ok(()) };
        let mut absent: Vec<String> = loaded.list()?.into_iter().map(|image| image.id).collect();
        for (_, response) in send_all(self.target, &Request::List).await? {
            if let Response::Images(images) = response? {
                absent.retain(|id| images.iter().all(|image| image.id != *id));
            }
        }
        self.unload(|image| absent.contains(&image.id))
    }

    async fn add_file(&self, path: &Path) -> Result<()> {
        if path != Path::new("-") {
            let path = path.canonicalize().with_context(|| format!("open {}", path.display()))?;
            return self.add(&path, None).await;
        }
        let (temporary, mut file) = self.temporary_file()?;
        let copied = std::io::copy(&mut std::io::stdin().lock(), &mut file).context("read the archive")?;
        ensure!(copied > 0, "standard input is empty");
        self.add(&temporary.0, None).await
    }

    async fn add(&self, archive: &Path, alias: Option<&str>) -> Result<()> {
        let import = Request::Import { path: archive.to_owned() };
        let Some(loaded) = &self.loaded else { return change(self.target, import, "imported").await };
        let names = loaded.add(archive, alias)?;
        let (files, cluster) = local_cluster::load(&self.directory)?;
        if cluster.nodes == 0 || !local_cluster::is_running(&files, &cluster) {
            println!("Nodes get {} when they start.", names.join(", "));
            return Ok(());
        }
        let mut responses = send_all(self.target, &Request::Load { names }).await?;
        for (node, _) in responses.extract_if(.., |(_, response)| response.as_ref().is_err_and(is_stopped)) {
            println!("{node}: stopped; it gets the image when it starts");
        }
        report(responses, "imported")
    }

    /// Creates a file that the agents can read, and removes those of killed commands.
    fn temporary_file(&self) -> Result<(TemporaryFile, File)> {
        let run = self.directory.join("run");
        let dir = std::path::absolute(if run.is_dir() { &run } else { &self.directory })?;
        for entry in std::fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))?.flatten() {
            if let Some(pid) = entry.file_name().to_string_lossy().strip_prefix(TEMPORARY_PREFIX)
                && !Path::new("/proc").join(pid).exists()
            {
                drop(TemporaryFile(entry.path()));
            }
        }
        let path = dir.join(format!("{TEMPORARY_PREFIX}{}", std::process::id()));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.with_context(|| format!("create {}", path.display()))?;
        Ok((TemporaryFile(path), file))
    }
}

/// Returns the argument unless it can only be meant as a file.
fn image_name(source: &Path) -> Option<&str> {
    let name = source.to_str()?;
    let is_file =
        name.starts_with('.') || [".tar", ".tgz", ".gz", ".zst"].iter().any(|end| name.ends_with(end));
    (!is_file && runtime::image::normalize(name).is_ok()).then_some(name)
}

fn is_stopped(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
    matches!(kind, Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused))
}

/// Temporary file, deleted on drop.
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_file(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "deleting a temporary file failed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_not_taken_for_names() {
        for path in ["-", "./app", "../app", "/tmp/app", "app.tar", "out/app.tar.gz", "my app", "--all"] {
            assert_eq!(image_name(Path::new(path)), None);
        }
        for name in ["app", "app:1.2", "localhost/team/app", "4cd55d2d5e0d"] {
            assert_eq!(image_name(Path::new(name)), Some(name));
        }
    }
}
