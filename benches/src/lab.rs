//! A temporary directory with local clusters of the program under test.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

#[derive(clap::Args)]
pub struct LabOptions {
    /// Directory for the data, on the disk to be measured.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Program under test [default: `trireme` of this build].
    #[arg(long)]
    program: Option<PathBuf>,
}

/// Removes its clusters when it is dropped.
pub struct Lab {
    program: PathBuf,
    pub dir: tempfile::TempDir,
    clusters: &'static [&'static str],
}

impl Lab {
    pub fn new(options: LabOptions, clusters: &'static [&'static str]) -> Result<Lab> {
        Ok(Lab {
            program: crate::program::locate(options.program)?,
            dir: tempfile::tempdir_in(&options.dir)?,
            clusters,
        })
    }

    pub fn trireme(&self, line: &str, cluster: &str) -> Result<()> {
        execute(&self.program, &format!("{line} --data-dir={cluster}"), self.dir.path()).map(drop)
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        for cluster in self.clusters {
            if let Err(error) = self.trireme("local down --purge", cluster) {
                eprintln!("{error:#}");
            }
        }
    }
}

/// Runs a program in `dir` with the words of `line`, and returns its output.
pub fn execute(program: impl AsRef<Path>, line: &str, dir: &Path) -> Result<String> {
    let program = program.as_ref();
    let mut command = Command::new(program);
    command.args(line.split(' ')).current_dir(dir).env("TRIREME_CACHE_DIR", dir.join("cache"));
    command.env("TRIREME_EGRESS", "false");
    let output = command.output().with_context(|| program.display().to_string())?;
    ensure!(
        output.status.success(),
        "{} {line}: {}",
        program.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}
