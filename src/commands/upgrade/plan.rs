//! The two containers of the Jobs that system-upgrade-controller makes from `deploy/release/plan.yaml`.
//!
//! The controller repeats a failed Job, and starts none for another machine until it succeeds.

use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base::atomic_file::{Durability, FileMode, StagedFile};
use faults::monitor::health::MEMBERS;
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use serde_json::Value;

use super::service::Service;
use super::{OWN_PROGRAM, Options, health, install, releases, started_services};
use crate::support::release::RELEASE;
use terminal::errors;
use terminal::requests::{api_error, request};

/// Namespace of the controller, the Plans and their Jobs.
pub const NAMESPACE: &str = "system-upgrade";
const VERSION_VARIABLE: &str = "SYSTEM_UPGRADE_PLAN_LATEST_VERSION";
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// File in the agent's data directory with the Plan's version and the output of an attempt that has not succeeded.
const ATTEMPT_FILE: &str = "upgrade.log";
const UNIT: &str = "trireme-upgrade";
const OUTDATED: &str = "this Job is outdated: its Plan is deleted, or has another version";
const WAIT_INTERVAL: Duration = Duration::from_secs(5);

/// Upgrades the machine of this pod. After an attempt that has restarted a service and failed, repeats only its output.
pub fn upgrade_machine(options: &Options) -> Result<()> {
    let version = variable(VERSION_VARIABLE)?;
    ensure!(!is_outdated(&version)?, OUTDATED);
    enter_machine().context("enter the machine, which needs a privileged pod with hostPID")?;
    // The unit of an earlier pod may still run. An error would use up the retries of the Job.
    while is_unit_running()? {
        std::thread::sleep(WAIT_INTERVAL);
    }
    let services = started_services(None).context("a Plan cannot upgrade this machine")?;
    let agent = services.iter().find_map(|service| service.settings.agent.as_ref());
    let path = agent.context("a Plan cannot upgrade a machine without an agent")?.data_dir.join(ATTEMPT_FILE);
    let heading = format!("Attempt with the version {version} of the Plan:\n");
    let stopped = "the upgrade has stopped at this machine. To try again, change `version` in both Plans";
    match std::fs::read_to_string(&path) {
        Ok(earlier) if earlier.starts_with(&heading) => {
            print!("{earlier}");
            bail!(stopped)
        }
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("read {}", path.display()));
        }
        _ => {}
    }
    let copy = services[0].program.with_added_extension("next");
    install(Path::new(OWN_PROGRAM), &copy)?;
    let pids = || Vec::from_iter(services.iter().map(Service::pid));
    let pids_before = pids();
    let mut output = record(&path, &heading).with_context(|| format!("write {}", path.display()))?;
    let result = run_as_unit(&copy, &path, options);
    let is_unchanged = result.is_err() && pids() == pids_before;
    if is_unchanged {
        std::fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
    }
    std::fs::remove_file(&copy).with_context(|| format!("remove {}", copy.display()))?;
    std::io::copy(&mut output, &mut std::io::stdout())?;
    result.context(if is_unchanged { "no service was restarted, so the Job tries again" } else { stopped })
}

fn variable(name: &str) -> Result<String> {
    std::env::var(name).with_context(|| format!("read ${name}, which the pods of a Plan have"))
}

/// Gives this thread and its child processes the file systems of the machine. The pod shares its other namespaces.
fn enter_machine() -> Result<()> {
    let namespace = File::open("/proc/1/ns/mnt")?;
    // SAFETY: only the root and the working directory stop being shared with other threads, and no file descriptor.
    unsafe { unshare_unsafe(UnshareFlags::FS) }?;
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

fn is_unit_running() -> Result<bool> {
    let output = Command::new("systemctl").args(["is-active", UNIT]).output();
    let state = output.context("run systemctl: a Plan needs systemd")?.stdout;
    Ok(matches!(state.trim_ascii(), b"activating" | b"deactivating"))
}

/// Starts the file of an attempt, and opens it for reading.
fn record(path: &Path, heading: &str) -> std::io::Result<File> {
    let staged = StagedFile::create(path, FileMode::Private)?;
    staged.file().write_all(heading.as_bytes())?;
    staged.commit(Durability::Durable)?;
    File::open(path)
}

/// Runs `trireme upgrade` outside of the pod: it must be able to go back if the new agent kills the pod, or the Job is deleted.
fn run_as_unit(program: &Path, attempt: &Path, options: &Options) -> Result<()> {
    let attempt = attempt.display();
    let mut command = Command::new("systemd-run");
    command.args(["--quiet", "--collect", "--unit", UNIT, "--service-type=oneshot"]);
    command.arg(format!("--property=StandardOutput=append:{attempt}"));
    command.arg(format!("--property=ExecStartPost=/bin/rm \"{attempt}\""));
    command.arg(program).args(["upgrade", &format!("--timeout={}s", options.timeout.as_secs())]);
    let output = command.args(options.force.then_some("--force")).output();
    let output = output.context("run systemd-run")?;
    let reason = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{}",
        reason.lines().next().unwrap_or("the unit trireme-upgrade failed")
    );
    Ok(())
}

/// Returns when the Plan of the servers is complete, and all servers run this release.
pub fn wait_for_servers(plan: &str) -> Result<()> {
    let version = variable(VERSION_VARIABLE)?;
    let mut printed = String::new();
    loop {
        let check = || {
            let servers =
                read(&plan_path(plan))?.with_context(|| format!("the Plan {plan} does not exist"))?;
            check_plan(&servers, &version).with_context(|| format!("the Plan {plan}"))?;
            check_members(&read(MEMBERS)?.unwrap_or_default(), RELEASE)
        };
        let checked = match is_outdated(&version) {
            Ok(true) => bail!(OUTDATED),
            Ok(false) => check(),
            Err(error) => Err(error),
        };
        let Err(reason) = checked.map_err(|error| errors::with_causes(&error)) else {
            println!("All servers are upgraded.");
            return Ok(());
        };
        if reason != printed {
            println!("Waiting: {reason}");
            printed = reason;
        }
        std::thread::sleep(WAIT_INTERVAL);
    }
}

/// Returns whether the Plan of this pod is deleted or has another version. The controller deletes such a Job only when the Job
/// changes. Until then, its pod could install a replaced release, and keeps that of the next Job off the node.
fn is_outdated(version: &str) -> Result<bool> {
    let own =
        read(&plan_path(&variable("SYSTEM_UPGRADE_PLAN_NAME")?)).context("read the Plan of this Job")?;
    Ok(own.is_none_or(|plan| plan["status"]["latestVersion"] != version))
}

fn plan_path(name: &str) -> String {
    format!("/apis/upgrade.cattle.io/v1/namespaces/{NAMESPACE}/plans/{name}")
}

/// Reads a path of the API with the pod's present token. Returns `None` if it does not exist.
fn read(path: &str) -> Result<Option<Value>> {
    health::block_on(async {
        match pod_client()?.request(request("GET", path, None)?).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            response => response.map(Some).map_err(api_error),
        }
    })
}

fn pod_client() -> Result<kube::Client> {
    let read = |name: &str| {
        let path = Path::new(SERVICE_ACCOUNT).join(name);
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))
    };
    let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?);
    let address = std::net::SocketAddr::new(host.parse()?, port.parse()?);
    Ok(client::connect(client::Endpoints {
        urls: vec![format!("https://{address}")],
        ca_pem: read("ca.crt")?,
        token: Some(read("token")?.into()),
        ..Default::default()
    })?)
}

/// The releases of the servers do not suffice: the last one runs the new release before its upgrade has succeeded.
fn check_plan(plan: &Value, version: &str) -> Result<()> {
    let status = &plan["status"];
    ensure!(status["latestVersion"] == version, "its version is not {version}");
    if let Some(node) = status["applying"][0].as_str() {
        bail!("it has not succeeded on {node} yet");
    }
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let is_complete = |condition: &Value| condition["type"] == "Complete" && condition["status"] == "True";
    ensure!(conditions.any(is_complete), "it is not complete");
    Ok(())
}

/// Finds the servers that the Plan does not select.
fn check_members(list: &Value, release: &str) -> Result<()> {
    for member in list["members"].as_array().context("the list of the servers is not understood")? {
        let address = member["addr"].as_str().unwrap_or_default();
        let running = member["release"].as_str();
        let running = running.with_context(|| format!("the server at {address} reports no release"))?;
        ensure!(
            !releases::is_older(running, release),
            "the server at {address} runs release {running}. Give its Node the label {}. If it has no agent, run \
             `trireme upgrade` on its machine",
            api::well_known::CONTROL_PLANE_LABEL
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_wait_for_the_plan_of_the_same_version() {
        for (version, applying, complete, reason) in [
            ("b", json!(null), "True", None),
            ("a", json!(null), "True", Some("its version is not b")),
            ("b", json!(["m1"]), "False", Some("it has not succeeded on m1 yet")),
            ("b", json!(null), "Unknown", Some("it is not complete")),
        ] {
            let conditions =
                json!([{"type": "Validated", "status": "True"}, {"type": "Complete", "status": complete}]);
            let plan =
                json!({"status": {"latestVersion": version, "applying": applying, "conditions": conditions}});
            assert_eq!(check_plan(&plan, "b").err().map(|error| error.to_string()).as_deref(), reason);
        }
        assert!(check_plan(&json!({}), "b").is_err());
    }

    #[test]
    fn nodes_wait_for_every_server() {
        for (release, is_done) in [
            (json!("0.6.1+abc"), true),
            (json!("0.7.0"), true),
            (json!("0.6.0+abc"), false),
            (json!("0.5.9"), false),
            (json!(null), false),
        ] {
            let list =
                json!({"members": [{"addr": "a", "release": "0.6.1"}, {"addr": "b", "release": release}]});
            assert_eq!(check_members(&list, "0.6.1+def").is_ok(), is_done, "{release}");
        }
        assert!(check_members(&json!({}), "0.6.1").is_err());
    }
}
