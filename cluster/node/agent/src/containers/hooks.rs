//! Lifecycle hooks of containers: a command in the container, an HTTP request to it, or a pause.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler};
use runtime::Runtime;

use crate::common::events::EventRecorder;
use crate::containers::probe;
use crate::pod::spec;
use crate::pod::state::PodState;

/// Kubernetes does not limit postStart hooks. This limit is far beyond any use.
const NO_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Runs a hook of a container of the pod in `state`.
pub async fn run(
    runtime: &Arc<Runtime>,
    events: &EventRecorder,
    state: &PodState,
    hook: &LifecycleHandler,
    container: &Container,
    id: &str,
) -> Result<(), String> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let text = format!("{command:?}");
        return match runtime.exec_sync(id, command, NO_TIMEOUT, probe::MAX_OUTPUT).await {
            Ok(out) if out.exit_code == 0 => Ok(()),
            Ok(out) => {
                let output = if out.stderr.is_empty() { &out.stdout } else { &out.stderr };
                let output = String::from_utf8_lossy(output);
                Err(format!("command {text} exited with {}: {output}", out.exit_code))
            }
            Err(error) => Err(error.to_string()),
        };
    }
    let work = async {
        if let Some(get) = &hook.http_get {
            let pod_ip = state.ips.first().copied().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
            let request = probe::http::Request::new(get, container, pod_ip, "kube-lifecycle/1.36")
                .map_err(|e| e.to_string())?;
            if let Some(probe::Warning(message)) = request.hook().await.map_err(|e| e.to_string())? {
                events.pod(&state.pod, None, true, "LifecycleHTTPFallback", message);
            }
            Ok(())
        } else if let Some(sleep) = &hook.sleep {
            tokio::time::sleep(spec::seconds(sleep.seconds)).await;
            Ok(())
        } else {
            Err("invalid handler: exec, httpGet or sleep is required".to_owned())
        }
    };
    tokio::time::timeout(NO_TIMEOUT, work)
        .await
        .unwrap_or_else(|_| Err(format!("hook did not end within {NO_TIMEOUT:?}")))
}

/// Number of a signal, given as name (`SIGTERM`, `TERM`) or number. SIGTERM if it is empty or unknown.
pub fn signal_number(name: &str) -> i32 {
    const NAMES: &[(&str, i32)] = &[
        ("HUP", libc::SIGHUP),
        ("INT", libc::SIGINT),
        ("QUIT", libc::SIGQUIT),
        ("ILL", libc::SIGILL),
        ("TRAP", libc::SIGTRAP),
        ("ABRT", libc::SIGABRT),
        ("IOT", libc::SIGABRT),
        ("BUS", libc::SIGBUS),
        ("FPE", libc::SIGFPE),
        ("KILL", libc::SIGKILL),
        ("USR1", libc::SIGUSR1),
        ("SEGV", libc::SIGSEGV),
        ("USR2", libc::SIGUSR2),
        ("PIPE", libc::SIGPIPE),
        ("ALRM", libc::SIGALRM),
        ("TERM", libc::SIGTERM),
        ("STKFLT", libc::SIGSTKFLT),
        ("CHLD", libc::SIGCHLD),
        ("CLD", libc::SIGCHLD),
        ("CONT", libc::SIGCONT),
        ("STOP", libc::SIGSTOP),
        ("TSTP", libc::SIGTSTP),
        ("TTIN", libc::SIGTTIN),
        ("TTOU", libc::SIGTTOU),
        ("URG", libc::SIGURG),
        ("XCPU", libc::SIGXCPU),
        ("XFSZ", libc::SIGXFSZ),
        ("VTALRM", libc::SIGVTALRM),
        ("PROF", libc::SIGPROF),
        ("WINCH", libc::SIGWINCH),
        ("IO", libc::SIGIO),
        ("POLL", libc::SIGIO),
        ("PWR", libc::SIGPWR),
        ("SYS", libc::SIGSYS),
    ];
    // The numbers of other runtimes. Those of the C library differ between glibc and musl.
    const REAL_TIME: [(&str, i32); 2] = [("RTMIN", 34), ("RTMAX", 64)];
    let name = name.to_ascii_uppercase();
    let bare = name.strip_prefix("SIG").unwrap_or(&name);
    let real_time = REAL_TIME.into_iter().find_map(|(prefix, base)| match bare.strip_prefix(prefix)? {
        "" => Some(base),
        offset => base.checked_add(offset.parse().ok()?),
    });
    let by_name = NAMES.iter().find(|(n, _)| *n == bare).map(|(_, number)| *number);
    let number = by_name.or(real_time).or_else(|| name.parse().ok());
    number.filter(|number| (1..=64).contains(number)).unwrap_or(libc::SIGTERM)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (name, number) in [
            ("SIGQUIT", 3),
            ("TERM", 15),
            ("", 15),
            ("9", 9),
            ("SIGRTMIN+3", 37),
            ("SIGRTMAX-2", 62),
            ("SIGPWR", 30),
            ("sigint", 2),
            ("0", 15),
        ] {
            assert_eq!(signal_number(name), number, "{name}");
        }
    }
}
