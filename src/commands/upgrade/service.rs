//! A started unit of this machine: its program, its settings, and its restart.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use jiff::Timestamp;
use ring::digest::SHA256;

use super::health;
use crate::daemons::installation::{self, Installation};
use crate::daemons::{agent, server};
use crate::host::services::Unit;
use crate::support::{duration, errors, progress};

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
                let server = server::Settings::resolve(&installation::parse(&arguments)?)?;
                let agent = server.with_agent.then(|| installation::agent_of(&server, None)).transpose()?;
                Installation { server: Some(server), agent: agent.map(|(_, settings)| settings) }
            }
        };
        let program =
            state.program.canonicalize().with_context(|| format!("find {}", state.program.display()))?;
        Ok(Some(Service { unit, program, settings }))
    }

    fn pid(&self) -> Option<u32> {
        self.unit.state().ok()?.pid
    }

    /// Returns a path of the running program, which stays valid when its file is replaced.
    pub fn running_program(&self) -> Option<PathBuf> {
        self.pid().map(|pid| format!("/proc/{pid}/exe").into())
    }

    /// Returns whether it runs the program with this digest.
    pub fn runs(&self, program: &[u8]) -> bool {
        self.running_program().is_some_and(|path| digest(&path).is_ok_and(|running| running == program))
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
                Ok(()) if now - *healthy_since.get_or_insert(now) >= required => return Ok(()),
                Ok(()) => {}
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
            let mut process = (before, Timestamp::now());
            let mut healthy_since = None;
            loop {
                let pid = self.pid();
                if pid != process.0 {
                    (process, healthy_since) = ((pid, Timestamp::now()), None);
                }
                let result = match pid {
                    None => Err(anyhow!("it exits")),
                    _ if pid == before => Err(anyhow!("it does not stop")),
                    _ => health::check(&self.settings, process.1, health::Members::Own),
                };
                match result {
                    Ok(()) if healthy_since.get_or_insert_with(Instant::now).elapsed() >= SETTLE => {
                        return Ok(());
                    }
                    Ok(()) => {}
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

/// Returns the SHA-256 digest of a file.
///
/// It uses ring, whose assembly is fast also in a debug build and on processors without SHA instructions.
pub fn digest(program: &Path) -> Result<Vec<u8>> {
    let mut file = File::open(program).with_context(|| format!("open {}", program.display()))?;
    let mut hash = ring::digest::Context::new(&SHA256);
    let mut block = vec![0; 1 << 16];
    loop {
        match file.read(&mut block).with_context(|| format!("read {}", program.display()))? {
            0 => return Ok(hash.finish().as_ref().to_vec()),
            length => hash.update(&block[..length]),
        }
    }
}
