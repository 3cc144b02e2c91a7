//! Keys and certificates for the next agent, in the pod's directory of the memory file system. Blocking.

use std::fs;
use std::io;
use std::path::PathBuf;

use base::atomic_file::{self, Durability, FileMode};

use super::state::Saved;
use crate::volumes::layout::{Layout, create_private_dir};

/// File with the state of one certificate.
#[derive(Clone)]
pub struct SavedFile {
    layout: Layout,
    dir: PathBuf,
    name: String,
}

impl SavedFile {
    pub fn new(layout: &Layout, uid: &str, volume: &str, index: usize) -> Self {
        let dir = layout.pod_memory(uid).join("certificates");
        let name = format!("{volume}.{index}.json");
        SavedFile { layout: layout.clone(), dir, name }
    }

    /// Returns the empty state if there is no file.
    pub fn read(&self) -> io::Result<Saved> {
        match fs::read(self.dir.join(&self.name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Saved::default()),
            text => Ok(serde_json::from_slice(&text?)?),
        }
    }

    pub fn write(&self, saved: &Saved) -> io::Result<()> {
        self.layout.restore_memory()?;
        create_private_dir(&self.dir)?;
        let path = self.dir.join(&self.name);
        atomic_file::write(&path, serde_json::to_vec(saved)?, FileMode::Private, Durability::UntilReboot)
    }
}
