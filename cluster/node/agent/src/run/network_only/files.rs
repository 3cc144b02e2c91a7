//! The files by which a container runtime finds the CNI plugin: a link to this program, and a network configuration.

use std::fs;
use std::io;
use std::path::Path;

use base::atomic_file::{self, Durability, FileMode};
use network::CniConfig;
use serde_json::json;

use crate::config::AgentError;

/// Name under which this program is a CNI plugin.
pub const CNI_PLUGIN: &str = "trireme-cni";
/// Runtimes use the first file of the directory.
const CONFIGURATION: &str = "00-trireme.conflist";
/// File in the data directory with the paths of the installed files, one in each line.
const RECORD: &str = "network/cni-files";

/// Writes the files that are missing or differ.
pub fn install(cni: &CniConfig, data_dir: &Path, socket: &Path) -> Result<(), AgentError> {
    let at = |path: &Path| {
        let path = path.to_owned();
        move |source| AgentError::File { path, source }
    };
    let link = cni.bin_dirs.first().cloned().unwrap_or_default().join(CNI_PLUGIN);
    let file = cni.conf_dir.join(CONFIGURATION);
    let record = data_dir.join(RECORD);
    write(&record, &format!("{}\n{}\n", link.display(), file.display())).map_err(at(&record))?;
    link_program(&link).map_err(at(&link))?;
    let network = json!({"cniVersion": "1.0.0", "name": "trireme", "plugins": [{"type": CNI_PLUGIN, "socket": socket}]});
    write(&file, &format!("{network:#}\n")).map_err(at(&file))
}

/// Removes the files that the agent of this data directory has installed.
pub fn remove_cni_files(data_dir: &Path) -> io::Result<()> {
    let paths = fs::read_to_string(data_dir.join(RECORD)).or_else(ignore_missing)?;
    paths.lines().try_for_each(|path| fs::remove_file(path).or_else(ignore_missing))
}

fn ignore_missing<T: Default>(error: io::Error) -> io::Result<T> {
    if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) }
}

fn link_program(link: &Path) -> io::Result<()> {
    let program = std::env::current_exe()?;
    // An upgrade has replaced the file of this process, and will restart it.
    if !program.exists() || fs::read_link(link).is_ok_and(|target| target == program) {
        return Ok(());
    }
    let staged = link.with_extension("new");
    link.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::remove_file(&staged).or_else(ignore_missing)?;
    std::os::unix::fs::symlink(&program, &staged)?;
    fs::rename(staged, link)
}

fn write(path: &Path, text: &str) -> io::Result<()> {
    if fs::read_to_string(path).is_ok_and(|found| found == text) {
        Ok(())
    } else {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        // Runtimes ignore the ending of the temporary file. The next agent repairs a damaged one.
        atomic_file::write(path, text, FileMode::Ordinary, Durability::BestEffort)
    }
}
