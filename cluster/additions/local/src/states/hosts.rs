//! Copies the directories of servers and nodes, without the files that describe running processes.

use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};

use agent::{Treatment, copy_selected};
use anyhow::{Context, Result, bail};

use super::catalog::{remove, rename};
use crate::local_cluster::layout::{Cluster, Files};
use crate::local_cluster::origin::entries;
use host::data_dir::NODE_FILES;
use host::mounts;

const LAYERS: &str = "runtime/images/layers";
/// Number of components of `pods/UID/volumes/KIND/NAME`.
const VOLUME_DEPTH: usize = 5;
/// Backups of a server, which stay with the cluster.
pub const BACKUPS: &str = "backups";

/// Returns the names of the directories in a state: the hosts, and the images that they share.
pub fn parts(cluster: &Cluster) -> Vec<String> {
    let relative = Files { root: PathBuf::new() };
    let images = [relative.loaded_images(), relative.pushed_images()].map(|path| path.display().to_string());
    cluster.hosts().into_iter().map(|host| host.name).chain(images).collect()
}

/// Fails if data of a host is behind a user's mount or link: a copy would lack or share it, and a reset could not replace it.
pub fn refuse_outside_data(files: &Files, cluster: &Cluster) -> Result<()> {
    let mounts = mounts::below(&files.root)?;
    let dirs = parts(cluster).into_iter().map(|name| files.host(&name));
    for dir in dirs.chain([files.states()]) {
        let is_foreign = |mount: &&PathBuf| mount.starts_with(&dir) && !mounts::is_node_mount(mount, &dir);
        if let Some(mount) = mounts.iter().find(is_foreign) {
            bail!(
                "{} is a mount point, whose files are neither copied nor replaced: unmount it",
                mount.display()
            );
        }
        let data = ["store", "pki", "pods", "runtime", "runtime/images", LAYERS, "local-volumes", NODE_FILES];
        let volumes = entries(&dir.join("local-volumes"));
        let mut paths = data.map(|name| dir.join(name)).into_iter().chain(volumes).chain([dir]);
        if let Some(link) = paths.find(|path| path.is_symlink()) {
            bail!(
                "{} is a link, whose files are neither copied nor replaced: move them there",
                link.display()
            );
        }
    }
    Ok(())
}

/// Copies the hosts in `from`, a cluster or a state, into `to`. `layers` is the treatment of their images' layers.
pub fn copy(from: &Path, to: &Path, cluster: &Cluster, layers: Treatment) -> Result<()> {
    let mounts = mounts::below(from)?;
    for name in parts(cluster) {
        let dir = from.join(&name);
        let latest = RefCell::new(PathBuf::new());
        let select = |path: &Path| {
            latest.replace(path.iter().take(VOLUME_DEPTH).collect());
            // The agent mounts `pods` on itself.
            let is_mount = path != Path::new("pods") && mounts.contains(&dir.join(path));
            if is_mount { Treatment::Skip } else { treatment(path, layers) }
        };
        if dir.try_exists()? {
            copy_selected(&dir, &to.join(&name), &select)
                .with_context(|| format!("copy {}", describe(&dir, &latest.borrow())))?;
        }
    }
    Ok(())
}

/// Names a path in the directory of a host, and the pod that it belongs to.
fn describe(host: &Path, path: &Path) -> String {
    let pod = path.strip_prefix("pods").ok().and_then(|rest| {
        let suffix = format!("_{}", rest.iter().next()?.to_str()?);
        let name = |logs: PathBuf| Some(logs.file_name()?.to_str()?.strip_suffix(&suffix)?.replace('_', "/"));
        entries(&host.join("pod-logs")).find_map(name)
    });
    format!("{:?}{}", host.join(path), pod.map(|pod| format!(" of the pod {pod}")).unwrap_or_default())
}

/// Returns the treatment of a path in the directory of a host.
fn treatment(path: &Path, layers: Treatment) -> Treatment {
    let names: Vec<&str> = path.iter().take(4).map(|part| part.to_str().unwrap_or_default()).collect();
    match names[..] {
        ["runtime", "images", "layers", _] => layers,
        ["runtime", "images", "blobs", ..] | ["blobs", _] => Treatment::Link,
        ["runtime", "images", "tmp" | "partial"] => Treatment::Skip,
        ["runtime", "images" | "trial.passed", ..]
        | ["pods", _, "volumes" | "fenced"]
        | ["pods", _, "volumes", "kubernetes.io~empty-dir"] => Treatment::Copy,
        ["runtime" | "uploads", _]
        | ["pods", _, _, ..]
        | ["network", "leases" | "sandboxes"]
        | ["store", "ballast"]
        | [
            "process.json" | "memory" | "cluster" | "offline" | "plugins" | "plugins_registry" | "pod-logs"
            | BACKUPS,
        ] => Treatment::Skip,
        _ => Treatment::Copy,
    }
}

/// Gives the host directory `to` the layers of `from`. Those that the stopped host `old` has are moved, so that the time does
/// not depend on the number of their files. Can be repeated after an interruption.
pub fn complete_layers(from: &Path, old: &Path, to: &Path) -> Result<()> {
    if !from.join(LAYERS).try_exists()? {
        return Ok(());
    }
    // The name of a layer is the start of its digest. Only the layers of an image are complete, and on the disk unless the index says otherwise.
    let index = fs::read_to_string(old.join("runtime/images/index.json")).unwrap_or_default();
    let partial = to.join("runtime/images/tmp");
    remove(&partial)?;
    fs::create_dir(&partial)?;
    let mut linked = Vec::new();
    for entry in fs::read_dir(from.join(LAYERS))?.collect::<Result<Vec<_>, _>>()? {
        let name = entry.file_name();
        let [existing, target] = [old, to].map(|host| host.join(LAYERS).join(&name));
        if target.exists() {
            continue;
        }
        if existing.exists() && index.contains(&format!("sha256:{}", name.display())) {
            rename(&existing, &target)?;
        } else {
            copy_selected(&entry.path(), &partial.join(&name), &|_| Treatment::Link)
                .with_context(|| format!("link {}", entry.path().display()))?;
            linked.push((partial.join(name), target));
        }
    }
    if !linked.is_empty() || index.contains(r#""unsynced":"#) {
        rustix::fs::syncfs(fs::File::open(to)?).context("write the layers to the disk")?;
    }
    linked.iter().try_for_each(|(from, to)| rename(from, to))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn data_is_copied_layers_are_linked_and_records_are_left_out() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let links = [
            ("node-1/local-volumes/v/process.json", Some(1)),
            ("node-1/local-volumes/.kept/kept-1-v/f", Some(1)),
            ("node-1/pods/u/volumes/kubernetes.io~empty-dir/e/f", Some(1)),
            ("node-1/runtime/images/index.json", Some(1)),
            ("node-1/runtime/images/layers/ab/bin/sh", Some(2)),
            ("node-1/pods/u/volumes/trireme~persistent-volume/v/f", None),
            ("node-1/pods/u/volumes.json", None),
            ("node-1/runtime/sandboxes/u/state.json", None),
            ("server-1/store/member", Some(1)),
            ("server-1/process.json", None),
        ];
        for path in links.map(|(name, _)| from.path().join(name)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "x").unwrap();
        }
        copy(from.path(), to.path(), &Cluster::sample(), Treatment::Link).unwrap();
        for (name, expected) in links {
            assert_eq!(
                fs::metadata(to.path().join(name)).ok().map(|found| found.nlink()),
                expected,
                "{name}"
            );
        }
        let files = Files { root: from.path().to_owned() };
        refuse_outside_data(&files, &Cluster::sample()).unwrap();
        std::os::unix::fs::symlink(to.path(), files.host("node-1").join("local-volumes/w")).unwrap();
        assert!(refuse_outside_data(&files, &Cluster::sample()).is_err());
    }

    #[test]
    fn a_failed_copy_names_the_pod_and_its_volume() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let volume = "node-1/pods/u/volumes/kubernetes.io~empty-dir/cache";
        for dir in ["node-1/pod-logs/shop_web_u".to_owned(), format!("{volume}{}", "/d".repeat(600))] {
            fs::create_dir_all(from.path().join(dir)).unwrap();
        }
        // The stack of a test is smaller than that of a command.
        let copying = std::thread::Builder::new().stack_size(8 << 20);
        let copying =
            copying.spawn(move || copy(from.path(), to.path(), &Cluster::sample(), Treatment::Link));
        let error = format!("{:#}", copying.unwrap().join().unwrap().unwrap_err());
        assert!(
            error.contains(&format!("{volume}\" of the pod shop/web: directories are nested")),
            "{error}"
        );
    }
}
