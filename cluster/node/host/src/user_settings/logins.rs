//! The user's logins of `docker login` and `podman login`, in files or behind credential helpers.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use runtime::RegistryAuth;
use rustix::fs::{Mode, OFlags};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use serde_json::Value;

use super::UserSettings;
use super::docker::{HUB, HUB_HOST};
use crate::process::Process;

/// Name under which Docker keeps the login of Docker Hub.
const HUB_KEY: &str = "https://index.docker.io/v1/";
/// User name with which a helper returns an identity token.
const TOKEN_USER: &str = "<token>";
/// A helper may wait for a keyring that nobody unlocks.
const HELPER_TIMEOUT: Duration = Duration::from_secs(20);

impl UserSettings {
    /// Returns the user's login for a registry. A helper that needs the network gets `proxy`.
    pub fn login(&self, registry: &str, proxy: Option<&str>) -> Option<RegistryAuth> {
        self.login_files().into_iter().flatten().find_map(|path| {
            let file = self.read_json(&path)?;
            let stored = entry(&file["auths"], registry);
            // `docker login` leaves an entry for each login in the store. Other registries must not open the keyring.
            let of_store = stored.map(|(key, _)| (key, &file["credsStore"]));
            let helper = entry(&file["credHelpers"], registry).or(of_store);
            let helper =
                helper.and_then(|(key, name)| Some((key, name.as_str().filter(|name| !name.is_empty())?)));
            let Some((key, name)) = helper else { return stored_login(stored?.1) };
            let program = format!("docker-credential-{name}");
            let key = if registry == HUB { HUB_KEY } else { key };
            let login = self.run_helper(&program, key, proxy);
            login.inspect_err(|error| tracing::warn!(program, registry, "no login: {error:#}")).ok()
        })
    }

    fn login_files(&self) -> [Option<PathBuf>; 4] {
        let runtime_dir = match self.user {
            Some(user) => Some(format!("/run/user/{}", user.uid).into()),
            None => self.path("XDG_RUNTIME_DIR"),
        };
        [
            self.path("REGISTRY_AUTH_FILE"),
            self.path("DOCKER_CONFIG")
                .or_else(|| self.home_path(".docker"))
                .map(|dir| dir.join("config.json")),
            runtime_dir.map(|dir| dir.join("containers/auth.json")),
            self.config_path("containers/auth.json"),
        ]
    }

    fn run_helper(&self, program: &str, key: &str, proxy: Option<&str>) -> Result<RegistryAuth> {
        let mut command = Command::new(program);
        // A daemon that the helper starts would keep a pipe open.
        let [mut output, mut errors] = [tempfile::tempfile()?, tempfile::tempfile()?];
        command.arg("get").stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(errors.try_clone()?);
        command.envs(self.path("PATH").map(|path| ("PATH", path)));
        command.envs(proxy.map(|url| ("HTTPS_PROXY", url))).envs(self.home.iter().map(|home| ("HOME", home)));
        if let Some(user) = self.user {
            command.uid(user.uid).gid(user.gid).env("XDG_RUNTIME_DIR", format!("/run/user/{}", user.uid));
        } else if runtime::rootless::is_rootless() {
            restore_own_ids(&mut command)?;
        }
        let mut child = command.spawn().context("cannot run it")?;
        let process = Process::of(child.id());
        // A helper that does not read its input has closed the pipe, and its status tells the rest.
        let _ = child.stdin.take().map(|mut input| input.write_all(key.as_bytes()));
        if !process.and_then(|process| process.exits_within(HELPER_TIMEOUT)).unwrap_or(false) {
            child.kill()?;
        }
        let status = child.wait()?;
        let (output, errors) = (written(&mut output)?, written(&mut errors)?);
        // The protocol has a helper's error on its standard output. A login there is JSON, and is not shown.
        let complaint = if output.contains('{') { errors } else { errors + &output };
        ensure!(status.success(), "{status}: {:.300}", complaint.trim().replace(char::is_control, " "));
        let answer = serde_json::Deserializer::from_str(&output).into_iter::<Value>().next();
        let answer = answer.and_then(Result::ok).context("its answer is not JSON")?;
        let username = answer["Username"].as_str().filter(|name| *name != TOKEN_USER).unwrap_or_default();
        let password = answer["Secret"].as_str().context("its answer has no secret")?;
        Ok(RegistryAuth { username: username.to_owned(), password: password.into(), token: None })
    }
}

fn written(file: &mut File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.take(1 << 20).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Lets a command see the IDs that the user has on the host, by which D-Bus and GnuPG find and accept their clients.
fn restore_own_ids(command: &mut Command) -> Result<()> {
    let inverse = |file: &str| {
        let map = base::system_file::read(format!("/proc/self/{file}"))?;
        anyhow::Ok(format!("{} 0 1", map.split_whitespace().nth(1).context("empty map of IDs")?))
    };
    let files = [
        (c"/proc/self/setgroups", "deny".to_owned()),
        (c"/proc/self/uid_map", inverse("uid_map")?),
        (c"/proc/self/gid_map", inverse("gid_map")?),
    ];
    let enter = move || {
        // SAFETY: the table of file descriptors stays as it is.
        unsafe { unshare_unsafe(UnshareFlags::NEWUSER) }?;
        for (path, text) in &files {
            rustix::io::write(rustix::fs::open(*path, OFlags::WRONLY, Mode::empty())?, text.as_bytes())?;
        }
        Ok(())
    };
    // SAFETY: the closure makes only system calls, and does not allocate.
    unsafe { command.pre_exec(enter) };
    Ok(())
}

/// Returns the key and the value for a registry. Keys may be URLs.
fn entry<'v>(map: &'v Value, registry: &str) -> Option<(&'v str, &'v Value)> {
    let is_wanted = |key: &str| {
        let (host, path) = key
            .rsplit("://")
            .next()
            .map(|rest| rest.split_once('/').unwrap_or((rest, "")))
            .unwrap_or_default();
        let is_hub = registry == HUB && matches!(host, "index.docker.io" | HUB_HOST);
        (host == registry || is_hub) && matches!(path.trim_end_matches('/'), "" | "v1" | "v2")
    };
    map.as_object()?.iter().map(|(key, value)| (key.as_str(), value)).find(|(key, _)| is_wanted(key))
}

fn stored_login(entry: &Value) -> Option<RegistryAuth> {
    let field = |name: &str| entry[name].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
    let (username, password) = field("identitytoken")
        .map(|token| (String::new(), token))
        .or_else(|| runtime::image::go::user_and_password(&field("auth")?))
        .or_else(|| field("username").zip(field("password")))?;
    Some(RegistryAuth { username, password: password.into(), token: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_helper_is_found_on_the_recorded_path_and_its_complaint_is_kept() {
        let home = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/bin/sh", home.path().join("docker-credential-corp")).unwrap();
        let mut settings = UserSettings::with_files(home.path(), &[]);
        settings.variables.insert("PATH".to_owned(), home.path().display().to_string().into());
        // The shell takes the argument `get` for a script.
        let error = settings.run_helper("docker-credential-corp", "a.example", None).unwrap_err().to_string();
        assert!(error.starts_with("exit status") && error.contains("get"), "{error}");
    }

    #[test]
    fn a_login_is_found_only_for_its_own_registry() {
        let docker = r#"{"auths": {"https://index.docker.io/v1/access-token": {"auth": "eDp4"},
            "https://index.docker.io/v1/": {"auth": "dTpw"}, "a.example": {"auth": "dTpw", "identitytoken": "t"},
            "b.example": {}}}"#;
        let podman = r#"{"auths": {"b.example": {"auth": "cTpy"}}}"#;
        let home = tempfile::tempdir().unwrap();
        let files = [(".docker/config.json", docker), (".config/containers/auth.json", podman)];
        let settings = UserSettings::with_files(home.path(), &files);
        for (registry, expected) in [
            (HUB, Some("u:p")),
            ("a.example", Some(":t")),
            ("b.example", Some("q:r")),
            ("a.example:5000", None),
            ("x.a.example", None),
        ] {
            let found = settings.login(registry, None);
            let found = found.map(|auth| format!("{}:{}", auth.username, auth.password.expose()));
            assert_eq!(found.as_deref(), expected, "{registry}");
        }
    }
}
