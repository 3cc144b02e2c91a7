//! The services of the server and the agent, under systemd or OpenRC.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// State directory of OpenRC.
const OPENRC_DIR: &str = "/run/openrc";

/// Returns whether systemd or OpenRC manages this machine.
pub fn has_manager() -> bool {
    has_systemd() || has_openrc()
}

/// See sd_booted(3).
fn has_systemd() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

fn has_openrc() -> bool {
    !has_systemd() && Path::new(OPENRC_DIR).join("softlevel").exists()
}

/// A service of this program.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Server,
    Agent,
}

/// State of a unit.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct UnitState {
    pub is_installed: bool,
    /// It runs, starts, or has failed.
    pub is_started: bool,
    pub pid: Option<u32>,
    pub program: PathBuf,
    /// Command line as configured, without the program. Variables are not expanded.
    pub arguments: Vec<String>,
}

impl Unit {
    pub const ALL: [Unit; 2] = [Unit::Server, Unit::Agent];

    pub fn name(self) -> &'static str {
        match self {
            Unit::Server => "trireme-server",
            Unit::Agent => "trireme-agent",
        }
    }

    pub fn state(self) -> Result<UnitState> {
        let name = self.name();
        if has_openrc() {
            return Ok(openrc_state(Path::new(OPENRC_DIR), name));
        }
        Ok(parse(&run("systemctl", &["show", "--property=LoadState,ActiveState,MainPID,ExecStart", name])?))
    }

    /// Restarts the service, without waiting until it is ready.
    pub fn restart(self) -> Result<()> {
        match has_openrc() {
            true => run("rc-service", &[self.name(), "restart"]).map(drop),
            false => run("systemctl", &["restart", "--no-block", self.name()]).map(drop),
        }
    }

    /// Stops the service, and prevents its start at the next boot.
    pub fn disable(self) -> Result<()> {
        let name = self.name();
        if !has_openrc() {
            return run("systemctl", &["disable", "--now", name]).map(drop);
        }
        for level in std::fs::read_dir("/etc/runlevels").context("read /etc/runlevels")? {
            let level = level?;
            if level.path().join(name).is_symlink() {
                run("rc-update", &["delete", name, &level.file_name().to_string_lossy()])?;
            }
        }
        run("rc-service", &[name, "stop"]).map(drop)
    }

    /// Returns the command that prints the last lines of the service's log.
    pub fn log_command(self, lines: u32) -> String {
        match has_openrc() {
            true => format!("tail -n {lines} /var/log/{}.log", self.name()),
            false => format!("journalctl -u {} -n {lines} --no-pager --output=short-iso", self.name()),
        }
    }
}

/// Runs a command, and returns its output.
fn run(program: &str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().with_context(|| format!("run {program}"))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        bail!("{program} {} failed: {}", arguments.join(" "), reason.trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Reads the values that the script `deploy/openrc/trireme` and its supervisor record in `dir`.
fn openrc_state(dir: &Path, name: &str) -> UnitState {
    let value =
        |key: &str| std::fs::read_to_string(dir.join("options").join(name).join(key)).unwrap_or_default();
    // The PID stays recorded between an exit and the next start.
    let pid = value("child_pid").trim().parse::<u32>().ok();
    UnitState {
        is_installed: Path::new("/etc/init.d").join(name).exists(),
        is_started: dir.join("started").join(name).is_symlink(),
        pid: pid.filter(|pid| Path::new(&format!("/proc/{pid}")).exists()),
        program: value("program").trim().into(),
        arguments: value("arguments").split_whitespace().map(str::to_owned).collect(),
    }
}

fn parse(properties: &str) -> UnitState {
    let property =
        |name: &str| properties.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
    let command = |field: &str| {
        let rest = property("ExecStart=").split_once(field).map_or("", |(_, rest)| rest);
        rest.split(" ; ").next().unwrap_or_default()
    };
    UnitState {
        is_installed: property("LoadState=") == "loaded",
        is_started: !matches!(property("ActiveState="), "inactive" | ""),
        pid: property("MainPID=").parse().ok().filter(|pid| *pid != 0),
        program: command("path=").into(),
        arguments: command("argv[]=").split(' ').skip(1).map(str::to_owned).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_of_openrc_is_read() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        assert_eq!(openrc_state(dir, "t"), UnitState::default());
        std::fs::create_dir_all(dir.join("options/t")).unwrap();
        std::fs::create_dir(dir.join("started")).unwrap();
        std::os::unix::fs::symlink("/etc/init.d/t", dir.join("started/t")).unwrap();
        for (key, value) in
            [("child_pid", "1"), ("program", "/opt/bin/t"), ("arguments", "agent --config /c")]
        {
            std::fs::write(dir.join("options/t").join(key), value).unwrap();
        }
        let state = openrc_state(dir, "t");
        assert_eq!(
            (state.is_started, state.pid, state.program.to_str()),
            (true, Some(1), Some("/opt/bin/t"))
        );
        assert_eq!(state.arguments, ["agent", "--config", "/c"]);
    }

    #[test]
    fn properties_are_read() {
        let state = parse(
            "MainPID=7\nExecStart={ path=/bin/t ; argv[]=/bin/t server --config /c ; ignore_errors=no ; pid=7 }\n\
             LoadState=loaded\nActiveState=activating\n",
        );
        let arguments = ["server", "--config", "/c"].map(str::to_owned).to_vec();
        assert_eq!(
            state,
            UnitState {
                is_installed: true,
                is_started: true,
                pid: Some(7),
                program: "/bin/t".into(),
                arguments
            }
        );
        assert_eq!(parse("MainPID=0\nLoadState=not-found\nActiveState=inactive\n"), UnitState::default());
    }
}
