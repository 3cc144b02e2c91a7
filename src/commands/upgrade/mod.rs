//! `trireme upgrade`: replaces the program of this machine's services with the program that runs the command.
//!
//! The new program does the work, so a program that does not run on this machine changes nothing.
//!
//! - `service`: a running unit with its settings; `health`: decides whether a server or node works
//! - `releases`: refuses an upgrade that skips a release; `old_pods`: names the pods whose shims are of an earlier one
//! - `verdict`: compares the verdicts before and after; `plan`: runs the upgrade from a Job of system-upgrade-controller

mod health;
mod old_pods;
mod plan;
mod releases;
mod service;
mod verdict;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base::Version;
use base::atomic_file::{Durability, FileMode, StagedFile};

use crate::commands::admin::cluster_version;
use crate::support::release::RELEASE;
use host::privilege;
use host::services::{Unit, has_manager};
use service::{Service, is_same};
use terminal::{duration, errors, progress};

const OWN_PROGRAM: &str = "/proc/self/exe";
/// File that is locked during an upgrade.
pub const LOCK: &str = "/run/trireme-upgrade.lock";
const UNHEALTHY: &str = "nothing was changed, because the cluster is not healthy (--force continues anyway)";
/// `deploy/upgrade.sh` drains a machine only after this output.
const DRY_RUN: &str = "A restart is needed.";

/// Options of `trireme upgrade`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Restart only this service [default: the server, then the agent].
    #[arg(long, value_name = "SERVICE")]
    only: Option<Unit>,
    /// Go back to the program that ran before this one.
    #[arg(long)]
    rollback: bool,
    /// Time for each service to become healthy, and for new problems to end.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::parse)]
    timeout: Duration,
    /// Only check, and print whether a restart is needed.
    #[arg(long)]
    dry_run: bool,
    /// Continue even if a server or this node is not healthy before, the running release is newer, or the verdict gets worse.
    #[arg(long)]
    force: bool,
    /// Upgrade the machine of this pod, which belongs to a Plan of system-upgrade-controller.
    #[arg(long, hide = true, conflicts_with_all = ["only", "rollback", "dry_run"])]
    from_plan: bool,
    /// In such a pod, only wait until this Plan has upgraded all servers.
    #[arg(long, hide = true, value_name = "NAME", exclusive = true)]
    wait_for_plan: Option<String>,
}

/// Upgrades the services. If one does not become healthy, all go back to the previous program.
pub fn run(options: &Options) -> Result<()> {
    if let Some(name) = &options.wait_for_plan {
        return plan::wait_for_servers(name);
    }
    privilege::check()?;
    if options.from_plan {
        return plan::upgrade_machine(options);
    }
    let services = started_services(options.only)?;
    let program = services[0].program.clone();
    let lock = host::private_files::open_for_lock(Path::new(LOCK))?;
    ensure!(lock.try_lock().is_ok(), "another upgrade is running on this machine");
    let new = Path::new(OWN_PROGRAM);
    if options.rollback {
        return undo(&services, &program, new, options);
    }
    check_settings_of_all(&program)?;
    upgrade(&services, &program, new, options)?;
    for agent in services.iter().filter_map(|service| service.settings.agent.as_ref()) {
        // The upgrade has succeeded, and its exit code must say so.
        if let Err(error) = old_pods::report(agent) {
            eprintln!("Warning: cannot read the releases of the pods: {}", errors::with_causes(&error));
        }
    }
    Ok(())
}

/// Returns at least one service. All have the same program.
fn started_services(only: Option<Unit>) -> Result<Vec<Service>> {
    ensure!(
        has_manager(),
        "neither systemd nor OpenRC runs: replace the program, and restart the server or agent yourself"
    );
    let mut services = Vec::new();
    for unit in Unit::ALL.into_iter().filter(|unit| only.is_none_or(|only| only == *unit)) {
        services.extend(Service::find(unit)?);
    }
    let Some(first) = services.first() else {
        let units = only.map_or("trireme-server or trireme-agent", Unit::name);
        bail!("no service {units} is started on this machine");
    };
    if services.iter().any(|service| service.program != first.program) {
        bail!("the server and the agent have different programs: upgrade each with --only");
    }
    Ok(services)
}

/// Refuses settings that this release does not accept in any service that starts `program`. Also one that `--only` leaves
/// running gets the new program at its next start.
fn check_settings_of_all(program: &Path) -> Result<()> {
    for unit in Unit::ALL {
        if unit.state()?.program.canonicalize().is_ok_and(|path| path == program) {
            let server = Service::find(unit)?.and_then(|service| service.settings.server);
            if let Some(problem) = server.and_then(|server| server.takeover.problem) {
                bail!("nothing was changed, because the server would not serve the API: {problem}");
            }
        }
    }
    Ok(())
}

/// Goes back, if this program is installed or runs.
fn undo(services: &[Service], program: &Path, new: &Path, options: &Options) -> Result<()> {
    let is_running = services.iter().any(|service| service.runs(new));
    if !is_running && !is_same(program, new)? {
        println!("Nothing to do: this machine does not have release {RELEASE}.");
        return Ok(());
    }
    if !options.force {
        services.iter().try_for_each(|service| health::check_quorum(&service.settings)).context(UNHEALTHY)?;
        let mut servers = services.iter().filter_map(|service| service.settings.server.as_ref());
        servers
            .try_for_each(|server| releases::check_takeover(&server.takeover.keys(), &previous(program)))?;
    }
    if options.dry_run {
        println!("{DRY_RUN}");
        return Ok(());
    }
    for service in services {
        match lower_cluster_version(service, &previous(program)) {
            Err(error) if options.force => eprintln!("Warning: {}", errors::with_causes(&error)),
            lowered => lowered.context("the program was not changed (--force continues anyway)")?,
        }
    }
    roll_back(&Vec::from_iter(services), program, options.timeout)?;
    println!("This machine runs the previous program again.");
    Ok(())
}

/// Lets a server start with the `saved` program, if that is of an earlier release. A server that does not work cannot do that.
fn lower_cluster_version(service: &Service, saved: &Path) -> Result<()> {
    let Some(server) = &service.settings.server else { return Ok(()) };
    if !saved.exists() || !service.runs(Path::new(OWN_PROGRAM)) || !health::is_serving(&service.settings) {
        return Ok(());
    }
    if releases::of_program(saved).context("read the release of the previous program")? >= Version::current()
    {
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let lower = async { cluster_version::lower(&health::server_client(server)?).await.map(drop) };
    progress::step("cluster version", || runtime.block_on(lower))
}

fn check_running_release(service: &Service, is_forced: bool) -> Result<()> {
    let Some(program) = service.running_program() else { return Ok(()) };
    let (release, name) =
        releases::printed_by(&program).context("read the release of the running program")?;
    ensure!(
        is_forced || !releases::is_older(RELEASE, &name),
        "nothing was changed, because this machine runs release {name}, which is newer than {RELEASE}. To go back, run \
         `trireme upgrade --rollback` with that release (--force continues anyway)"
    );
    releases::check(Version::current(), &[("the program of this machine".to_owned(), release)])
}

/// Refuses to skip a release, also with `--force`. That option only lets the upgrade go on without a response of the API.
fn check_cluster_releases(service: &Service, is_forced: bool) -> Result<()> {
    match health::releases(&service.settings) {
        Ok(running) => releases::check(Version::current(), &running),
        Err(_) if is_forced => Ok(()),
        Err(error) => Err(error.context("read the releases of the cluster").context(UNHEALTHY)),
    }
}

fn upgrade(services: &[Service], program: &Path, new: &Path, options: &Options) -> Result<()> {
    services.iter().try_for_each(|service| check_running_release(service, options.force))?;
    if !options.force {
        progress::step("health", || services.iter().try_for_each(Service::check)).context(UNHEALTHY)?;
    }
    services.iter().try_for_each(|service| check_cluster_releases(service, options.force))?;
    let outdated = Vec::from_iter(services.iter().filter(|service| !service.runs(new)));
    let Some(first) = outdated.first() else {
        println!("Nothing to do: release {RELEASE} is running.");
        return if options.dry_run || is_same(program, new)? { Ok(()) } else { install(new, program) };
    };
    if options.dry_run {
        println!("{DRY_RUN}");
        return Ok(());
    }
    let baseline = verdict::Baseline::read(services)?;
    progress::step("program", || {
        // A package manager may have replaced the file already: the running process has the previous program.
        let running = first.running_program().unwrap_or_else(|| program.to_owned());
        if !is_same(&running, new)? {
            install(&running, &previous(program))?;
        }
        install(new, program)
    })?;
    let compare = |()| match baseline.compare(options.timeout) {
        Err(error) if options.force => {
            eprintln!("Warning: {}", errors::with_causes(&error));
            Ok(())
        }
        compared => compared,
    };
    let restarted = outdated.iter().try_for_each(|service| service.restart(options.timeout));
    let Err(error) = restarted.and_then(compare) else {
        println!("Upgraded to release {RELEASE}.");
        return Ok(());
    };
    eprintln!("{}. Going back to the previous program.", errors::with_causes(&error));
    roll_back(&outdated, program, options.timeout).context("the upgrade failed, and so did going back")?;
    bail!("the upgrade failed, and this machine runs the previous program again")
}

/// Release 0.5 does not know the container IDs that later ones give to CNI plugins.
fn warn_of_cni_plugins(services: &[&Service], saved: &Path) {
    let agents = services.iter().filter_map(|service| service.settings.agent.as_ref());
    for agent in agents.filter(|agent| agent.add_ons.uses_cni && !agent.add_ons.is_network_only) {
        if !releases::of_program(saved).is_ok_and(|release| release > Version { major: 0, minor: 5 }) {
            eprintln!(
                "Warning: with release 0.5, CNI plugins can release the addresses of pods that release {RELEASE} has \
                 started. Drain the node {}, and reboot it.",
                agent.name
            );
        }
    }
}

/// Restores the previous program, and restarts the services that do not run it.
fn roll_back(services: &[&Service], program: &Path, timeout: Duration) -> Result<()> {
    let saved = previous(program);
    ensure!(
        saved.exists(),
        "{} does not exist: this machine was not upgraded with this command",
        saved.display()
    );
    progress::step("previous program", || install(&saved, program))?;
    warn_of_cni_plugins(services, &saved);
    for service in services.iter().filter(|service| !service.runs(&saved)) {
        let Err(error) = service.restart(timeout) else { continue };
        if service.settings.server.is_none() || health::is_serving(&service.settings) {
            return Err(error);
        }
        // The previous release may refuse the store, once the cluster version has been raised.
        eprintln!("{}. Installing release {RELEASE} again.", errors::with_causes(&error));
        install(Path::new(OWN_PROGRAM), program)?;
        service.restart(timeout)?;
        bail!("the server does not work with the previous program, and runs release {RELEASE} again");
    }
    Ok(())
}

fn previous(program: &Path) -> PathBuf {
    program.with_added_extension("previous")
}

/// Copies a program. `to` is replaced in one step, after the copy is on the disk.
fn install(from: &Path, to: &Path) -> Result<()> {
    let copy = || {
        let staged = StagedFile::create(to, FileMode::Executable)?;
        std::io::copy(&mut File::open(from)?, &mut staged.file())?;
        staged.commit(Durability::Durable)
    };
    copy().map_err(|error: std::io::Error| {
        let hint = match error.kind() {
            std::io::ErrorKind::ReadOnlyFilesystem => " (remount its file system with `mount -o remount,rw`)",
            _ => "",
        };
        anyhow::Error::new(error).context(format!("write {}{hint}", to.display()))
    })
}
