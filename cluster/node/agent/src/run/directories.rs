//! Directories of the agent: their preparation at its start, and their cleanup when the node is removed.

use std::path::Path;

use runtime::Runtime;

use crate::config::{AgentConfig, AgentError};
use crate::logs::{self, LogLinks};
use crate::volumes::{Layout, layout};

/// Creates the directories of volumes and logs, which other users of the machine cannot enter.
pub fn prepare_dirs(cfg: &mut AgentConfig) -> Result<Layout, AgentError> {
    for dir in [&mut cfg.data_dir, &mut cfg.log_dir] {
        // Mount sources must be absolute: they are resolved from other working directories.
        *dir = std::path::absolute(&*dir).map_err(|source| AgentError::File { path: dir.clone(), source })?;
    }
    let layout = Layout::new(&cfg.data_dir).with_host_path_map(cfg.host_path_map.clone());
    layout.prepare().map_err(|source| AgentError::File { path: cfg.data_dir.clone(), source })?;
    layout::create_private_dir(&cfg.log_dir)
        .map_err(|source| AgentError::File { path: cfg.log_dir.clone(), source })?;
    Ok(layout)
}

/// Makes the logs of existing containers available in the directories of the configuration.
pub fn prepare_logs(cfg: &AgentConfig, runtime: &Runtime) -> Result<LogLinks, AgentError> {
    let failed = |dir: &Path| {
        let path = dir.to_owned();
        move |source| AgentError::File { path, source }
    };
    let existing = runtime.sandboxes().into_iter().map(|sandbox| sandbox.log_dir);
    logs::files::link_existing(&cfg.log_dir, existing).map_err(failed(&cfg.log_dir))?;
    let dir = cfg.log_links_dir.as_deref();
    LogLinks::open(dir, &runtime.containers()).map_err(failed(dir.unwrap_or(&cfg.log_dir)))
}

/// Unmounts everything that agents mounted below `data_dir`, to remove a node permanently. Blocking.
pub fn cleanup(data_dir: &Path) -> Result<(), AgentError> {
    let layout = Layout::new(data_dir);
    layout.unmount_all().map_err(|source| AgentError::File { path: data_dir.to_owned(), source })
}
