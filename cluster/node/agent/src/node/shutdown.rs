//! Graceful node shutdown: stops the pods while an inhibitor lock of systemd-logind delays the machine's shutdown.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base::Backoff;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::watch;
use tokio::time::timeout;

use super::dbus::{Bus, Object};
use crate::common::events::EventRecorder;
use crate::pod::input::Input;
use crate::pod::spec;
use crate::pod::state::{FailureCause, PodFailure};
use crate::pod::workers::{PodView, PodWorkers};

const LOGIND: Object = Object {
    service: "org.freedesktop.login1",
    path: "/org/freedesktop/login1",
    interface: "org.freedesktop.login1.Manager",
};
const LOGIND_PROPERTIES: Object = Object { interface: "org.freedesktop.DBus.Properties", ..LOGIND };
const SYSTEMD: Object = Object {
    service: "org.freedesktop.systemd1",
    path: "/org/freedesktop/systemd1",
    interface: "org.freedesktop.systemd1.Manager",
};
const SIGNAL: &str = "PrepareForShutdown";
/// Arguments of the inhibitor lock: what, who, why, mode.
const INHIBIT: [&str; 4] = ["shutdown", "trireme", "The pods of this node need time to end", "delay"];
/// Drop-in file with the inhibitor delay that this agent needs. The last name in the alphabet wins, and the package
/// unattended-upgrades has a file with its own name.
const DROP_IN: &str = "zz-trireme.conf";
/// logind reloads its settings without notice, so that the agent queries them repeatedly, after pauses that double.
const BACKOFF: Backoff = Backoff::exact(Duration::from_millis(100), Duration::MAX);
const QUERIES: u32 = 5;
/// Delay before reconnecting to the bus.
const RETRY: Duration = Duration::from_secs(5);

/// Termination time for pods during a graceful node shutdown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownGrace {
    pub total: Duration,
    /// Part of `total` reserved for critical pods, which are stopped last.
    pub critical: Duration,
}

/// Paths of systemd, whose logind announces a shutdown of the machine.
#[derive(Clone, Debug)]
pub struct Systemd {
    /// Socket of the D-Bus system bus.
    pub bus: PathBuf,
    /// Directory of logind's drop-in files. The agent writes one if logind's inhibitor delay is shorter than the pods'
    /// termination time.
    pub logind_dir: PathBuf,
}

impl Default for Systemd {
    fn default() -> Self {
        Systemd { bus: "/run/dbus/system_bus_socket".into(), logind_dir: "/etc/systemd/logind.conf.d".into() }
    }
}

/// Stops the pods before the machine shuts down.
pub struct ShutdownManager {
    pub grace: ShutdownGrace,
    pub systemd: Systemd,
    pub workers: PodWorkers,
    pub events: EventRecorder,
    /// Set while the machine shuts down: no new pod may start.
    pub shutting_down: watch::Sender<bool>,
}

impl ShutdownManager {
    /// Waits for a shutdown of the machine. Never returns; does nothing if no shutdown grace period is configured.
    pub async fn run(self) {
        if self.grace.total.is_zero() {
            return std::future::pending().await;
        }
        let mut failure_log = FailureLog::default();
        loop {
            if let Err(error) = self.watch(&mut failure_log).await
                && failure_log.is_new()
            {
                tracing::warn!(%error, "no graceful node shutdown: the machine will not wait for its pods");
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn watch(&self, failure_log: &mut FailureLog) -> io::Result<()> {
        let mut bus = Bus::connect(&self.systemd.bus).await?;
        if let Err(error) = raise_inhibit_delay(&mut bus, &self.systemd.logind_dir, self.grace.total).await
            && failure_log.is_new()
        {
            tracing::warn!(%error, "logind's inhibitor delay not raised: it may be too short for the pods");
        }
        bus.subscribe(&format!("type='signal',interface='{}',member='{SIGNAL}'", LOGIND.interface)).await?;
        let mut lock = Some(bus.call(LOGIND, "Inhibit", &INHIBIT).await?.fds);
        failure_log.reset();
        loop {
            let signal = bus.signal().await?;
            if signal.interface != LOGIND.interface || signal.member != SIGNAL {
                continue;
            }
            let is_shutdown = signal.number() == Some(1);
            let detected = if is_shutdown { "shutdown event" } else { "shutdown cancellation" };
            self.events.node(false, "NodeShutdown", format!("Shutdown manager detected {detected}"));
            self.shutting_down.send_replace(is_shutdown);
            if is_shutdown {
                terminate_pods(&self.workers, self.grace).await;
                // Releasing the lock lets the shutdown continue.
                drop(lock.take());
            } else {
                lock = Some(bus.call(LOGIND, "Inhibit", &INHIBIT).await?.fds);
            }
        }
    }
}

/// Returns whether systemd is shutting the machine down; `false` without systemd.
pub async fn is_system_stopping() -> bool {
    let state =
        tokio::process::Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    matches!(tokio::time::timeout(Duration::from_secs(1), state).await, Ok(Ok(output)) if output.stdout.starts_with(b"stopping"))
}

/// Limits the log to one message per persistent error: many machines have no systemd.
#[derive(Default)]
struct FailureLog {
    logged: bool,
}

impl FailureLog {
    fn is_new(&mut self) -> bool {
        !std::mem::replace(&mut self.logged, true)
    }

    fn reset(&mut self) {
        self.logged = false;
    }
}

/// Longest time for which logind lets inhibitors delay a shutdown.
async fn inhibit_delay(bus: &mut Bus) -> io::Result<Duration> {
    let reply = bus.call(LOGIND_PROPERTIES, "Get", &[LOGIND.interface, "InhibitDelayMaxUSec"]).await?;
    reply.property().map(Duration::from_micros).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// Raises logind's inhibitor delay to the grace period of the pods. Its default is only 5 s.
async fn raise_inhibit_delay(bus: &mut Bus, logind_dir: &Path, delay: Duration) -> io::Result<()> {
    if inhibit_delay(bus).await? >= delay {
        return Ok(());
    }
    let seconds = delay.as_secs() + u64::from(delay.subsec_nanos() > 0);
    let setting = format!("# Written by trireme agent\n[Login]\nInhibitDelayMaxSec={seconds}\n");
    std::fs::create_dir_all(logind_dir)?;
    std::fs::write(logind_dir.join(DROP_IN), setting)?;
    bus.call_with(SYSTEMD, "KillUnit", &["systemd-logind.service", "all"], Some(libc::SIGHUP)).await?;
    let mut backoff = BACKOFF;
    for _ in 0..QUERIES {
        if inhibit_delay(bus).await? >= delay {
            return Ok(());
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        format!("logind has not applied {DROP_IN}: see `systemd-analyze cat-config systemd/logind.conf`"),
    ))
}

/// Groups of pods in the order in which they are stopped, with their grace period: critical pods last.
fn groups(grace: ShutdownGrace, pods: &[Arc<Pod>]) -> [(Duration, Vec<Arc<Pod>>); 2] {
    let (critical, others) = pods.iter().cloned().partition(|p| spec::is_critical(p));
    [(grace.total.saturating_sub(grace.critical), others), (grace.critical, critical)]
}

async fn terminate_pods(workers: &PodWorkers, grace: ShutdownGrace) {
    const MESSAGE: &str = "Pod was terminated in response to imminent node shutdown.";
    let running: Vec<Arc<Pod>> =
        workers.views().iter().filter(|v| v.state.is_live()).map(|v| v.state.pod.clone()).collect();
    for (time, group) in groups(grace, &running) {
        let mut views = Vec::new();
        for worker in group.iter().filter_map(|p| workers.get(spec::uid(p))) {
            let own_s = spec::grace_s(&worker.pod());
            let failure = PodFailure {
                reason: "Terminated".to_owned(),
                message: MESSAGE.to_owned(),
                cause: FailureCause::Disrupted(MESSAGE.to_owned()),
            };
            worker.send(Input::Terminate { failure, grace_s: Some(own_s.min(time.as_secs() as i64)) });
            views.push(worker.view);
        }
        let ended = async {
            for mut view in views {
                // A worker that has ended has nothing left to stop.
                let _ = view.wait_for(PodView::has_ended).await;
            }
        };
        if timeout(time, ended).await.is_err() {
            tracing::warn!("some pods did not end before the machine shuts down");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use serde_json::json;
    use tokio::net::UnixListener;

    use super::super::dbus::tests::Daemon;
    use super::*;

    #[test]
    fn a_persistent_error_is_logged_once() {
        let mut failures = FailureLog::default();
        assert_eq!([failures.is_new(), failures.is_new()], [true, false]);
        failures.reset();
        assert!(failures.is_new());
    }

    #[test]
    fn critical_pods_are_stopped_last() {
        let pod = |name: &str, priority: i32| -> Arc<Pod> {
            let object =
                json!({"metadata": {"name": name}, "spec": {"containers": [], "priority": priority}});
            Arc::new(serde_json::from_value(object).unwrap())
        };
        let grace = ShutdownGrace { total: Duration::from_secs(30), critical: Duration::from_secs(10) };
        let all = [pod("dns", 2_000_000_000), pod("web", 0)];
        let names = groups(grace, &all).map(|(time, pods)| {
            (time.as_secs(), pods.iter().map(|p| spec::name(p).to_owned()).collect::<Vec<_>>())
        });
        assert_eq!(names, [(20, vec!["web".to_owned()]), (10, vec!["dns".to_owned()])]);
    }

    #[tokio::test]
    async fn inhibitor_lock_and_signal_of_logind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("bus");
        let listener = UnixListener::bind(&path).unwrap();
        let (read, write) = std::io::pipe().unwrap();
        let daemon = tokio::spawn(async move {
            let mut daemon = Daemon::accept(&listener).await;
            assert_eq!(daemon.reply(None).await.0, "AddMatch");
            let lock = OwnedFd::from(write);
            let (member, body) = daemon.reply(Some(&lock)).await;
            assert_eq!((member.as_str(), &body[4..12]), ("Inhibit", &b"shutdown"[..]));
            drop(lock);
            daemon.signal(LOGIND.interface, SIGNAL, true).await;
            daemon
        });
        let mut bus = Bus::connect(&path).await.unwrap();
        bus.subscribe("type='signal'").await.unwrap();
        let reply = bus.call(LOGIND, "Inhibit", &["shutdown", "a", "b", "delay"]).await.unwrap();
        assert_eq!(reply.fds.len(), 1);
        let signal = bus.signal().await.unwrap();
        assert_eq!((signal.member.as_str(), signal.number()), (SIGNAL, Some(1)));
        drop(reply);
        // The pipe is closed: the last descriptor of the lock was dropped.
        assert_eq!(std::io::Read::read(&mut &read, &mut [0]).unwrap(), 0);
        daemon.await.unwrap();
    }
}
