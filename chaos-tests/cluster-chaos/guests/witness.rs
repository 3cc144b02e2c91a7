//! The application in all containers. It records what it observes in the directory `$WITNESS`, which no fault affects: `records.rs` reads that.
//!
//! | argument | duty |
//! |---|---|
//! | `serve` | responds to HTTP on port 8080 with the name of its application |
//! | `identity` | holds a lock with the name of its pod |
//! | `volume` | counts up in `/data`, with fsync |
//! | `call,NAME,HOST:PORT,MILLISECONDS` | calls by name, with a new connection each time |
//! | `token` | publishes its service account token |
//! | `log` | prints the UID of its pod every second |
//! | `uid` | prints it once, and exits without a record. It is for `exec` |
//! | `job,SECONDS,CODE` | exits |

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::FromRawFd;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{park_timeout, spawn};
use std::time::Duration;

const SIGTERM: i32 = 15;
const CLOCK_MONOTONIC: i32 = 1;
const AF_INET: u16 = 2;
const SOCK_STREAM: i32 = 1;
const EINPROGRESS: i32 = 115;
const TICK: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(3);
/// Time for which it serves after SIGTERM.
const LINGER: Duration = Duration::from_secs(1);

static LOG: OnceLock<File> = OnceLock::new();
static IS_TERMINATED: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    fn clock_gettime(clock: i32, time: *mut [i64; 2]) -> i32;
    fn socket(domain: i32, kind: i32, protocol: i32) -> i32;
    fn bind(fd: i32, address: *const [u8; 16], length: u32) -> i32;
    fn connect(fd: i32, address: *const [u8; 16], length: u32) -> i32;
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
}

extern "C" fn on_sigterm(_: i32) {
    IS_TERMINATED.store(true, Ordering::Relaxed);
}

fn now() -> f64 {
    let mut time = [0; 2];
    // SAFETY: `time` has the layout of a `timespec`.
    unsafe { clock_gettime(CLOCK_MONOTONIC, &raw mut time) };
    time[0] as f64 + time[1] as f64 / 1e9
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

/// Appends a line: the time, and an event as JSON.
fn record(event: &str) {
    let mut log = LOG.get().expect("an open log");
    log.write_all(format!("[{:.3},{event}]\n", now()).as_bytes()).expect("a writable log");
}

fn main() -> io::Result<()> {
    if std::env::args().nth(1).as_deref() == Some("uid") {
        return print_uid();
    }
    // SAFETY: the handler only stores a flag.
    unsafe { signal(SIGTERM, on_sigterm) };
    let path = format!("{}/records/{}-{:.4}", variable("WITNESS"), variable("UID"), now());
    let log = File::options().create_new(true).append(true).open(path)?;
    // The lock shows that this process runs.
    log.lock()?;
    LOG.get_or_init(|| log);
    let fields = ["POD", "UID", "NODE", "IP", "APP", "TASK"]
        .map(|name| format!("{:?}:{:?}", name.to_lowercase(), variable(name)));
    record(&format!(r#"{{"start":{{{}}}}}"#, fields.join(",")));
    for argument in std::env::args().skip(1) {
        spawn(move || perform(&argument.split(',').collect::<Vec<_>>()).expect("a duty"));
    }
    while !IS_TERMINATED.load(Ordering::Relaxed) {
        record(r#""alive""#);
        park_timeout(TICK);
    }
    record(r#""terminated""#);
    park_timeout(LINGER);
    record(r#""alive""#);
    std::process::exit(128 + SIGTERM)
}

fn perform(duty: &[&str]) -> io::Result<()> {
    let number = |text: &str| text.parse::<u64>().map_err(io::Error::other);
    match *duty {
        ["serve"] => TcpListener::bind("0.0.0.0:8080")?
            .incoming()
            .flatten()
            .for_each(|stream| drop(spawn(|| respond(stream)))),
        ["identity"] => hold_identity()?,
        ["volume"] => count_up()?,
        ["call", name, address, interval] => loop {
            let name = name.to_owned();
            let address = address.to_owned();
            spawn(move || record_call(&name, &address));
            park_timeout(Duration::from_millis(number(interval)?));
        },
        ["token"] => loop {
            if let Ok(token) = std::fs::read("/var/run/secrets/kubernetes.io/serviceaccount/token") {
                std::fs::write(format!("{}/tokens/{}", variable("WITNESS"), variable("UID")), token)?;
            }
            park_timeout(TICK * 8);
        },
        ["log"] => loop {
            // The shim may have been killed.
            drop(print_uid());
            park_timeout(TICK * 4);
        },
        ["job", seconds, code] => {
            park_timeout(Duration::from_secs(number(seconds)?));
            record(r#""finished""#);
            std::process::exit(number(code)? as i32);
        }
        _ => return Err(io::Error::other(format!("unknown duty {duty:?}"))),
    }
    Ok(())
}

fn print_uid() -> io::Result<()> {
    writeln!(io::stdout(), "{}", variable("UID"))
}

fn respond(mut stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    if stream.read(&mut [0; 4096])? == 0 {
        return Ok(());
    }
    let body = variable("APP");
    stream.write_all(
        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
            .as_bytes(),
    )
}

fn hold_identity() -> io::Result<()> {
    let file = File::create(format!("{}/identities/{}", variable("WITNESS"), variable("POD")))?;
    if file.try_lock().is_err() {
        record(r#""twice""#);
        file.lock()?;
    }
    // The kernel releases the lock when this process ends.
    std::mem::forget(file);
    Ok(())
}

/// Keeps the pod's name and a counter in one sector. Records what it has found there, and each value that was synced.
fn count_up() -> io::Result<()> {
    const PATH: &str = "/data/counter";
    let found = match std::fs::read(PATH) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        found => String::from_utf8_lossy(&found?).replace('\0', ""),
    };
    let (owner, count) = found.trim().split_once(' ').unwrap_or(("", "0"));
    let mut count: u64 = count.parse().unwrap_or(0);
    record(&format!(r#"{{"volume":{{"owner":{owner:?},"count":{count}}}}}"#));
    let write = |count: u64| {
        let file = File::options().create(true).truncate(false).write(true).open(PATH)?;
        file.write_all_at(format!("{} {count:020}", variable("POD")).as_bytes(), 0)?;
        file.sync_all().and_then(|()| File::open("/data")?.sync_all())
    };
    loop {
        // A full disk is no violation.
        if write(count + 1).is_ok() {
            count += 1;
            record(&format!(r#"{{"synced":{count}}}"#));
        }
        park_timeout(TICK * 2);
    }
}

fn record_call(name: &str, address: &str) {
    let from = now();
    let result = match call(address) {
        Ok(body) => format!(r#""Ok":{body:?}"#),
        Err(error) => format!(r#""Err":{:?}"#, error.to_string()),
    };
    record(&format!(r#"{{"call":{{"name":{name:?},"from":{from:.3},"result":{{{result}}}}}}}"#));
}

/// Returns the body of the response.
fn call(address: &str) -> io::Result<String> {
    let address = address.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
    let at = |error: io::Error| io::Error::other(format!("{address}: {error}"));
    let mut stream = connect_from_new_port(address).map_err(at)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nhost: web.example\r\nconnection: close\r\n\r\n").map_err(at)?;
    let response = io::read_to_string(stream).map_err(at)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
        _ => Err(at(io::Error::other(response.lines().next().unwrap_or("no response")))),
    }
}

/// Connects from a port that this pod has not used for minutes. The kernel tracks an unanswered connection for two minutes, and
/// would send a new one from the same port to the same endpoint, also if that is gone by then.
fn connect_from_new_port(address: SocketAddr) -> io::Result<TcpStream> {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_max((now() * 100.0) as u64, Ordering::Relaxed);
    let port = 10_000 + (LAST.fetch_add(1, Ordering::Relaxed) % 50_000) as u16;
    let SocketAddr::V4(address) = address else { return Err(io::ErrorKind::Unsupported.into()) };
    let raw = |ip: Ipv4Addr, port: u16| {
        let mut raw = [0; 16];
        raw[..8].copy_from_slice(&[&AF_INET.to_ne_bytes()[..], &port.to_be_bytes(), &ip.octets()].concat());
        raw
    };
    let check = |result: i32| match io::Error::last_os_error() {
        _ if result >= 0 => Ok(result),
        error if error.raw_os_error() == Some(EINPROGRESS) => Err(io::ErrorKind::TimedOut.into()),
        error => Err::<_, io::Error>(error),
    };
    // SAFETY: the stream owns the new descriptor, and the addresses have the layout of a `sockaddr_in`.
    unsafe {
        let fd = check(socket(AF_INET.into(), SOCK_STREAM, 0))?;
        let stream = TcpStream::from_raw_fd(fd);
        // It also limits `connect`.
        stream.set_write_timeout(Some(TIMEOUT))?;
        check(bind(fd, &raw(Ipv4Addr::UNSPECIFIED, port), 16))?;
        check(connect(fd, &raw(*address.ip(), address.port()), 16)).map(|_| stream)
    }
}
