//! Reads and applies the manifests of the user's applications.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use api::json::Value;
use faults::StopRequest;

use crate::local_cluster::{self, layout};
use manifests::files;

/// Seconds for which applying is repeated: an object may need a namespace or a definition from a later file.
const APPLY_TIMEOUT: f64 = 3.0;

/// Returns the objects in these files and directories.
pub fn read(paths: &[PathBuf]) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for path in paths {
        let found = read_path(path).with_context(|| format!("read {}", path.display()))?;
        ensure!(
            !found.is_empty(),
            "{} has no objects: manifests end in .yaml, .yml or .json",
            path.display()
        );
        objects.extend(found);
    }
    Ok(objects)
}

fn read_path(path: &Path) -> Result<Vec<Value>> {
    if path == Path::new("-") {
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut std::io::stdin(), &mut bytes)?;
        files::parse(&base::config_file::to_text(bytes))
    } else if path.is_dir() {
        let read_file = |name: String| read_path(&path.join(&name)).context(name);
        Ok(files::list(path)?.into_keys().map(read_file).collect::<Result<Vec<_>>>()?.concat())
    } else {
        files::parse(&std::fs::read(path).map(base::config_file::to_text)?)
    }
}

pub fn apply(files: &layout::Files, cluster: &layout::Cluster, objects: &[Value]) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let apply = || async {
        manifests::apply_all(&local_cluster::connect(files, cluster)?, objects, "trireme-chaos").await
    };
    StopRequest::default().retry(APPLY_TIMEOUT, || runtime.block_on(apply())).context("apply the manifests")
}
