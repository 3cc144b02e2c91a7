//! A started unit of this machine: its program, its settings, and its restart.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use jiff::Timestamp;

use super::health;
use crate::daemons::agent;
use crate::daemons::installation::{self, Installation};
use host::process::Process;
use host::services::Unit;
use terminal::{duration, errors, progress};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a restarted service must be healthy without interruption.
const SETTLE: Duration = Duration::from_secs(3);
/// Time for a healthy service to pass one check: an election may be under way.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Age up to which a node's last heartbeat shows that its agent works.
const RECENT_HEARTBEAT: Duration = Duration::from_secs(15);

pub struct Service {
    unit: Unit,
    /// File that the service manager starts.
    pub program: PathBuf,
    pub settings: Installation,
}

impl Service {
    /// Returns the service if it is started. Fails if this program does not accept its options.
    pub fn find(unit: Unit) -> Result<Option<Service>> {
        Service::read(unit).with_context(|| format!("read the settings of {}", unit.name()))
    }

    fn read(unit: Unit) -> Result<Option<Service>> {
        let state = unit.state()?;
        if !state.is_started {
            return Ok(None);
        }
        let running = state.pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok());
        let mut arguments = running
            .map_or(state.arguments, |line| line.split_terminator('\0').skip(1).map(str::to_owned).collect());
        let subcommand = arguments.iter().position(|word| word == "server" || word == "agent");
        arguments.remove(subcommand.context("the unit runs neither `trireme server` nor `trireme agent`")?);
        let settings = match unit {
            Unit::Agent => Installation {
                server: None,
                agent: Some(installation::parse::<agent::Options>(&arguments)?.resolve()?),
            },
            Unit::Server => {
                let variables = state.pid.and_then(|pid| std::fs::read(format!("/proc/{pid}/environ")).ok());
                let variables = String::from_utf8_lossy(&variables.unwrap_or_default()).replace('\0', "\n");
                let server =
                    installation::resolve_server(&arguments, backup::environment::parse(&variables))?;
                let agent = server.with_agent.then(|| installation::agent_of(&server, None)).transpose()?;
                Installation { server: Some(server), agent: agent.map(|(_, settings)| settings) }
            }
        };
        let program =
            state.program.canonicalize().with_context(|| format!("find {}", state.program.display()))?;
        Ok(Some(Service { unit, program, settings }))
    }

    pub fn pid(&self) -> Option<u32> {
        self.unit.state().ok()?.pid
    }

    /// Returns a path of the running program, which stays valid when its file is replaced.
    pub fn running_program(&self) -> Option<PathBuf> {
        self.pid().map(|pid| format!("/proc/{pid}/exe").into())
    }

    /// Returns whether it runs a copy of this program.
    pub fn runs(&self, program: &Path) -> bool {
        self.running_program().is_some_and(|path| is_same(&path, program).unwrap_or(false))
    }

    /// Returns an error unless the service is healthy, and with a server all other servers.
    pub fn check(&self) -> Result<()> {
        let start = Instant::now();
        let mut healthy_since = None;
        // A server that has just stopped still counts as healthy for this long.
        let required =
            Duration::from_millis(if self.unit == Unit::Server { health::MAX_SILENCE_MS } else { 0 });
        loop {
            let now = Instant::now();
            match health::check(&self.settings, Timestamp::now() - RECENT_HEARTBEAT, health::Members::All) {
                Ok(()) => {
                    let since = *healthy_since.get_or_insert(now);
                    if now - since >= required {
                        return Ok(());
                    }
                }
                Err(error) if start.elapsed() >= TIMEOUT => return Err(error),
                Err(_) => healthy_since = None,
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
    }

    /// Restarts the service and waits until it is healthy. Containers keep running.
    pub fn restart(&self, timeout: Duration) -> Result<()> {
        progress::step(self.unit.name(), || {
            let start = Instant::now();
            let before = self.pid();
            self.unit.restart()?;
            let (mut last_pid, mut started) = (before, Timestamp::now());
            let mut healthy_since = None;
            loop {
                let pid = self.pid();
                if pid != last_pid {
                    last_pid = pid;
                    started = pid.and_then(start_time).unwrap_or_else(Timestamp::now);
                    healthy_since = None;
                }
                let result = match pid {
                    None => Err(anyhow!("it exits")),
                    _ if pid == before => Err(anyhow!("it does not stop")),
                    _ => health::check(&self.settings, started, health::Members::Own),
                };
                match result {
                    Ok(()) => {
                        let since = *healthy_since.get_or_insert_with(Instant::now);
                        if since.elapsed() >= SETTLE {
                            return Ok(());
                        }
                    }
                    Err(error) if start.elapsed() >= timeout => {
                        let name = self.unit.name();
                        let time = duration::format(timeout);
                        let reason = errors::with_causes(&error);
                        bail!(
                            "{name} is not healthy after {time}: {reason}. See `{}`",
                            self.unit.log_command(100)
                        );
                    }
                    Err(_) => healthy_since = None,
                }
                std::thread::sleep(CHECK_INTERVAL);
            }
        })
    }
}

/// Returns the start of a process, unless it has exited. An agent may write its Lease only once, before its process is noticed.
fn start_time(pid: u32) -> Option<Timestamp> {
    let ticks = Process::of(pid).ok()?.started_ticks;
    let since_boot = Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second());
    Timestamp::now().checked_sub(base::clock::boot_time().saturating_sub(since_boot)).ok()
}

/// Returns whether two files have the same content.
pub fn is_same(one: &Path, other: &Path) -> Result<bool> {
    let open = |path: &Path| File::open(path).with_context(|| format!("open {}", path.display()));
    has_same_bytes(open(one)?, open(other)?)
        .with_context(|| format!("compare {} with {}", one.display(), other.display()))
}

fn has_same_bytes(mut one: File, mut other: File) -> std::io::Result<bool> {
    if one.metadata()?.len() != other.metadata()?.len() {
        return Ok(false);
    }
    let mut block = vec![0_u8; 1 << 16];
    let mut other_block = block.clone();
    loop {
        let length = one.read(&mut block)?;
        other.read_exact(&mut other_block[..length])?;
        if length == 0 || block[..length] != other_block[..length] {
            return Ok(length == 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_starts_before_it_is_noticed() {
        let noticed = Timestamp::now();
        let started = start_time(std::process::id()).unwrap();
        assert!((noticed - Duration::from_secs(86_400)..noticed).contains(&started), "{started}");
    }

    #[test]
    fn programs_are_compared_to_their_last_byte() {
        let dir = tempfile::tempdir().unwrap();
        let [one, other] = ["one", "other"].map(|name| dir.path().join(name));
        let start = "x".repeat(100_000);
        std::fs::write(&one, format!("{start}a")).unwrap();
        for (end, expected) in [("a", true), ("b", false), ("aa", false), ("", false)] {
            std::fs::write(&other, format!("{start}{end}")).unwrap();
            assert_eq!(is_same(&one, &other).unwrap(), expected, "{end}");
        }
    }
}
