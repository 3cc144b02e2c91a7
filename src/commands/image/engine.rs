//! Takes images from Docker and Podman, through their command-line programs.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use jiff::Timestamp;
use tokio::process::Command;

use host::caller::{self, SudoUser};

/// Time for an engine to describe an image. A client whose engine is unreachable may wait for minutes.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(20);
/// Names of the supported programs.
pub const PROGRAMS: [&str; 2] = ["docker", "podman"];

/// A program, and the caller of sudo if it runs as that user: an engine without root has images of its own.
#[derive(Clone)]
pub struct Engine {
    program: &'static str,
    user: Option<SudoUser>,
}

/// An image in an engine.
pub struct EngineImage {
    pub engine: Engine,
    /// Name with a tag or digest; `None` if the image was selected by its ID.
    pub name: Option<String>,
    id: String,
    created: Option<Timestamp>,
}

/// Finds an image in all engines, or in those of one program. If several have it, returns the one that was built last.
///
/// # Errors
/// No engine has it; contains the answer of each.
pub async fn find(name: &str, only: Option<&str>) -> Result<EngineImage> {
    let mut engines = Vec::new();
    for program in PROGRAMS.into_iter().filter(|program| only.is_none_or(|only| only == *program)) {
        engines.extend(caller::sudo_user().map(|user| Engine { program, user: Some(user) }));
        engines.push(Engine { program, user: None });
    }
    let answers = join_all(engines.iter().map(|engine| engine.inspect(name))).await;
    let mut found = Vec::new();
    let mut reasons = String::new();
    for (engine, answer) in engines.iter().zip(answers) {
        match answer {
            Ok(image) => found.push(image),
            Err(error) => reasons += &format!("\n  {engine}: {error:#}"),
        }
    }
    let newest = found.into_iter().min_by_key(|image| std::cmp::Reverse(image.created));
    newest.with_context(|| format!("{name} is no file, and no engine has such an image:{reasons}"))
}

impl Engine {
    fn command(&self) -> Result<Command> {
        let mut command = Command::new(self.program);
        command.stdin(Stdio::null()).kill_on_drop(true);
        if let Some(user) = &self.user {
            command.uid(user.uid).gid(user.gid).current_dir("/");
            command.env("HOME", caller::home()?).env_remove("USER").env_remove("LOGNAME");
            let run = format!("/run/user/{}", user.uid);
            command.env_remove("XDG_RUNTIME_DIR");
            if Path::new(&run).is_dir() {
                command.env("XDG_RUNTIME_DIR", run);
            }
        }
        Ok(command)
    }

    async fn inspect(&self, name: &str) -> Result<EngineImage> {
        let mut command = self.command()?;
        command.args(["image", "inspect", "--", name]);
        let output = tokio::time::timeout(INSPECT_TIMEOUT, command.output()).await;
        let output = output.context("no answer")?.context("cannot run it")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        let images: serde_json::Value = serde_json::from_slice(&output.stdout).context("invalid answer")?;
        let id = images[0]["Id"].as_str().context("answer without an ID")?;
        Ok(EngineImage {
            engine: self.clone(),
            name: with_tag(name, id),
            id: id.to_owned(),
            created: images[0]["Created"].as_str().and_then(|text| text.parse().ok()),
        })
    }
}

impl std::fmt::Display for Engine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.user {
            Some(user) => write!(f, "{} of user {}", self.program, user.uid),
            None => f.write_str(self.program),
        }
    }
}

impl EngineImage {
    /// Writes the image's archive to an empty file.
    pub async fn save(&self, file: File) -> Result<()> {
        let engine = &self.engine;
        let mut command = engine.command()?;
        command.args(["save", "--"]).arg(self.name.as_ref().unwrap_or(&self.id));
        let child =
            command.stdout(file).stderr(Stdio::piped()).spawn().with_context(|| format!("run {engine}"))?;
        let output = child.wait_with_output().await?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{engine} did not save the image ({}): {}",
            output.status,
            message.trim()
        );
        Ok(())
    }
}

/// Adds the default tag, without which Docker saves all tags of the repository. Returns `None` for the image's ID.
fn with_tag(name: &str, id: &str) -> Option<String> {
    let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    let tag = if has_tag { "" } else { ":latest" };
    (!runtime::image::is_id_prefix(name, id)).then(|| format!("{name}{tag}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_get_the_default_tag() {
        for (name, expected) in [
            ("app", Some("app:latest")),
            ("cafe", Some("cafe:latest")),
            ("host:5000/app", Some("host:5000/app:latest")),
            ("app:1", Some("app:1")),
            ("app@sha256:12", Some("app@sha256:12")),
            ("4cd55d", None),
        ] {
            assert_eq!(with_tag(name, "sha256:4cd55d2d").as_deref(), expected);
        }
    }
}
