//! Egress without root: pasta or slirp4netns turns the packets of the switch into connections of the user.
//!
//! Neither listens on the host, or lets pods reach its loopback addresses.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::layout::Files;
use crate::host::netns;
use crate::host::process::{Process, Spawn, find_program};

/// Name of the process record and the log.
const NAME: &str = "egress";
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// Programs in the order of preference, with their arguments. `NETNS` stands for the namespace of the switch.
const PROGRAMS: [(&str, &str); 2] = [
    (
        "pasta",
        "--foreground --runas=0 --config-net --ipv4-only --ns-ifname=outside --address=169.254.7.2 --netmask=30 \
         --gateway=169.254.7.1 --no-map-gw --tcp-ports=none --udp-ports=none --tcp-ns=none --udp-ns=none --netns=NETNS",
    ),
    (
        "slirp4netns",
        "--configure --cidr=169.254.7.0/24 --disable-host-loopback --netns-type=path NETNS outside",
    ),
];

/// Returns the installed program and its arguments, or an error if the machine lacks a requirement.
pub fn program() -> Result<(PathBuf, &'static str)> {
    let found =
        PROGRAMS.into_iter().find_map(|(name, arguments)| find_program(name).map(|path| (path, arguments)));
    let found =
        found.context("without root, --egress needs pasta (package passt) or slirp4netns: install one")?;
    let device = std::fs::File::options().read(true).write(true).open("/dev/net/tun");
    device.context("without root, --egress needs access to /dev/net/tun")?;
    Ok(found)
}

/// Starts the program unless it runs, and waits until it has configured the switch.
pub fn ensure(files: &Files, switch: &Path) -> Result<()> {
    let (log, record) = (files.log(NAME), files.process(NAME));
    if Process::find(&record)?.is_some() {
        return Ok(());
    }
    let (program, arguments) = program()?;
    let arguments =
        arguments.split(' ').map(|word| word.replace("NETNS", &switch.to_string_lossy())).collect();
    let spawn = Spawn {
        arguments,
        environment: Vec::new(),
        namespace: None,
        hostname: None,
        log: &log,
        record: &record,
    };
    let process = Process::start_program(&program, &spawn)?;
    let begun = Instant::now();
    while !netns::run_in(switch, has_default_route)? {
        if process.exits_within(Duration::from_millis(10))? || begun.elapsed() > START_TIMEOUT {
            remove(files)?;
            if has_default_route()? {
                bail!("{} did not connect the cluster: see {}", program.display(), log.display());
            }
            // The cluster of a laptop must also start offline.
            eprintln!(
                "Pods have no egress, because this machine has no default route. Repeat `up` when it has one."
            );
            break;
        }
    }
    Ok(())
}

/// Stops the program if it runs.
pub fn remove(files: &Files) -> Result<()> {
    Process::find(&files.process(NAME))?.map_or(Ok(()), |process| process.stop(Duration::from_secs(2)))
}

fn has_default_route() -> Result<bool> {
    let routes = base::system_file::read("/proc/thread-self/net/route").context("read the routes")?;
    Ok(routes.lines().any(|line| line.split('\t').nth(1) == Some("00000000")))
}
