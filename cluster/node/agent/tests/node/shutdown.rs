//! Graceful node shutdown, with a simulated logind.

use std::io::{IoSlice, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc;
use std::time::Duration;

use agent::{ShutdownGrace, Systemd};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use serde_json::{Value, json};

use crate::support::{Node, container_id, is_true, phase, shell};

const LOGIND: &str = "org.freedesktop.login1.Manager";

/// Message bus with logind for one client: the minimal part of the D-Bus protocol.
struct Logind {
    stream: UnixStream,
    settings: std::path::PathBuf,
}

impl Logind {
    /// Handles the node's calls until it takes an inhibitor lock. Returns the end of the pipe that shows the lock's
    /// release.
    fn serve(&mut self) -> OwnedFd {
        loop {
            let mut head = [0; 16];
            self.stream.read_exact(&mut head).unwrap();
            let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().unwrap());
            let body = word(4) as usize;
            let serial = word(8);
            let fields = word(12) as usize;
            let mut rest = vec![0; fields.next_multiple_of(8) + body];
            self.stream.read_exact(&mut rest).unwrap();
            let is =
                |name: &str| rest.windows(name.len() + 2).any(|w| w[1..] == *format!("{name}\0").as_bytes());
            if is("Inhibit") {
                let (read, write) = std::io::pipe().unwrap();
                self.answer(serial, &0u32.to_le_bytes(), Some(write.into()));
                return read.into();
            }
            let delay = if is("InhibitDelayMaxUSec") { self.inhibit_delay_us() } else { 0 };
            self.answer(serial, &[&[1, b't', 0, 0, 0, 0, 0, 0], &delay.to_le_bytes()[..]].concat(), None);
        }
    }

    /// Returns InhibitDelayMaxUSec: 5 s, unless the settings override it.
    fn inhibit_delay_us(&self) -> u64 {
        let text = std::fs::read_to_string(&self.settings).unwrap_or_default();
        let set = text.lines().find_map(|line| line.strip_prefix("InhibitDelayMaxSec="));
        set.map_or(5, |seconds| seconds.parse().unwrap()) * 1_000_000
    }

    fn answer(&self, serial: u32, body: &[u8], fd: Option<OwnedFd>) {
        let mut out = vec![b'l', 2, 0, 1];
        [body.len() as u32, 1, 8].iter().for_each(|number| out.extend(number.to_le_bytes()));
        out.extend([5, 1, b'u', 0]);
        out.extend(serial.to_le_bytes());
        out.extend(body);
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        let fds: Vec<_> = fd.iter().map(|fd| fd.as_fd()).collect();
        assert!(fds.is_empty() || control.push(SendAncillaryMessage::ScmRights(&fds)));
        rustix::net::sendmsg(&self.stream, &[IoSlice::new(&out)], &mut control, SendFlags::empty()).unwrap();
    }

    /// Sends the signal PrepareForShutdown.
    fn signal(&mut self, goes_down: bool) {
        let mut out = vec![b'l', 4, 0, 1];
        [4u32, 2, 0].iter().for_each(|number| out.extend(number.to_le_bytes()));
        for (code, value) in [(2, LOGIND), (3, "PrepareForShutdown")] {
            out.resize(out.len().next_multiple_of(8), 0);
            out.extend([code, 1, b's', 0]);
            out.extend((value.len() as u32).to_le_bytes());
            out.extend(value.as_bytes());
            out.push(0);
        }
        let length = (out.len() - 16) as u32;
        out[12..16].copy_from_slice(&length.to_le_bytes());
        out.resize(out.len().next_multiple_of(8), 0);
        out.extend(u32::from(goes_down).to_le_bytes());
        std::io::Write::write_all(&mut self.stream, &out).unwrap();
    }

    /// Accepts a connection and its authentication handshake.
    fn accept(listener: &UnixListener, settings: std::path::PathBuf) -> Logind {
        let (mut stream, _) = listener.accept().unwrap();
        for answer in ["OK 1234\r\n", "AGREE_UNIX_FD\r\n", ""] {
            let mut byte = [0];
            while byte != *b"\n" {
                stream.read_exact(&mut byte).unwrap();
            }
            std::io::Write::write_all(&mut stream, answer.as_bytes()).unwrap();
        }
        Logind { stream, settings }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_shutdown_waits_for_pods_and_stops_critical_ones_last() {
    let dir = tempfile::tempdir().unwrap();
    let bus = dir.path().join("bus");
    let logind_dir = dir.path().join("logind.conf.d");
    let listener = UnixListener::bind(&bus).unwrap();
    let settings = logind_dir.join("zz-trireme.conf");
    let (orders, to_do) = mpsc::channel::<bool>();
    let (released, mut locks) = tokio::sync::mpsc::unbounded_channel();
    let manager = std::thread::spawn(move || run_logind(&listener, settings, to_do, released));
    let node = Node::start_tuned("shutdown", None, move |cfg| {
        cfg.systemd = Systemd { bus: bus.clone(), logind_dir: logind_dir.clone() };
        cfg.shutdown_grace =
            ShutdownGrace { total: Duration::from_secs(40), critical: Duration::from_secs(20) };
    })
    .await;
    let container = shell("a", "trap 'exit 0' TERM; echo up; while :; do sleep 0.05; done");
    let web = node.bind("web", json!({"containers": [container], "terminationGracePeriodSeconds": 30}));
    let dns = node.bind("dns", json!({"containers": [container], "priority": 2_000_000_000}));
    let pods = [node.ready(&web).await, node.ready(&dns).await];
    for name in ["web", "dns"] {
        node.script_is_up(name, "a", 0).await;
    }
    orders.send(true).unwrap();
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), locks.recv()).await.unwrap(), Some(true));
    let runtime = node.runtime.clone().unwrap();
    let [web_end, dns_end] =
        pods.each_ref().map(|pod| runtime.container(&container_id(pod)).unwrap().finished_at);
    assert!(web_end.is_some() && web_end < dns_end, "{web_end:?} {dns_end:?}");
    for path in [&web, &dns] {
        let pod = node.api.wait(path, |p| phase(p) == "Failed").await.unwrap();
        let message = "Pod was terminated in response to imminent node shutdown.";
        assert_eq!(
            (&pod["status"]["reason"], &pod["status"]["message"]),
            (&json!("Terminated"), &json!(message))
        );
        assert!(is_true(&pod, "DisruptionTarget"));
    }
    let is_ready = |n: Option<&Value>| n.is_some_and(|n| is_true(n, "Ready"));
    let object = node.api.wait("/api/v1/nodes/n1", |n| !is_ready(n)).await.unwrap();
    assert!(object.to_string().contains("node is shutting down"), "{object}");
    let late = node.bind("late", json!({"containers": [container]}));
    let pod = node.api.wait(&late, |p| phase(p) == "Failed").await.unwrap();
    assert_eq!(pod["status"]["reason"], "NodeShutdown");
    // The shutdown is cancelled.
    orders.send(false).unwrap();
    assert_eq!(tokio::time::timeout(Duration::from_secs(60), locks.recv()).await.unwrap(), Some(false));
    node.api.wait("/api/v1/nodes/n1", is_ready).await;
    drop(orders);
    assert_eq!(manager.join().unwrap(), 40_000_000, "logind's delay is the shutdown grace period");
}

/// Signals each start or cancellation of a shutdown, and reports the agent's reaction. Returns the inhibit delay in microseconds.
fn run_logind(
    listener: &UnixListener,
    settings: std::path::PathBuf,
    to_do: mpsc::Receiver<bool>,
    released: tokio::sync::mpsc::UnboundedSender<bool>,
) -> u64 {
    let mut logind = Logind::accept(listener, settings);
    let mut lock = std::fs::File::from(logind.serve());
    for goes_down in to_do {
        logind.signal(goes_down);
        if goes_down {
            // The read ends when the last holder has released the lock.
            assert_eq!(lock.read(&mut [0]).unwrap(), 0);
        } else {
            lock = logind.serve().into();
        }
        released.send(goes_down).unwrap();
    }
    logind.inhibit_delay_us()
}
