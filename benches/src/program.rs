//! Program under test.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Returns the path of the program under test. Builds it first under `cargo run`, so that it is up to date.
pub fn locate(given: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(given) = given {
        return given.canonicalize().with_context(|| given.display().to_string());
    }
    let own = std::env::current_exe().context("path of this program")?;
    if let Some(cargo) = std::env::var_os("CARGO") {
        let mut build = Command::new(cargo);
        build.current_dir(env!("CARGO_MANIFEST_DIR")).args([
            "build",
            "--package",
            "trireme",
            "--bin",
            "trireme",
        ]);
        if !cfg!(debug_assertions) {
            build.arg("--release");
        }
        ensure!(build.status()?.success(), "building the program under test failed");
    }
    let program = own.with_file_name("trireme");
    ensure!(program.exists(), "{} does not exist: build it, or set --program", program.display());
    Ok(program)
}
