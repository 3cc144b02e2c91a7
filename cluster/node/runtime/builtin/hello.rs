//! `hello`: a small web server that reports the pod it runs in.
//!
//! `GET /` returns pod, node, namespace and address; `/config/` lists and `/config/NAME` serves the files of
//! `$CONFIG_DIR`; `/healthz` and `/readyz` return `ok`. Each request is logged as a line on standard output, except for
//! successful probes.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Component, Path};
use std::time::Duration;

use crate::sys;

const DEFAULT_PORT: u16 = 8080;
const DEFAULT_CONFIG_DIR: &str = "/etc/hello";
const MAX_LINE: u64 = 8 << 10;
const MAX_HEADERS: usize = 100;
const IO_TIMEOUT: Duration = Duration::from_secs(10);

pub fn serve() -> io::Result<()> {
    let port = std::env::var("PORT").ok().and_then(|p| p.parse().ok()).unwrap_or(DEFAULT_PORT);
    let listener = TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)))?;
    sys::block_signals();
    println!("hello: listening on port {port}");
    // Connections are accepted on another thread, because the container's first process must handle signals.
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                if let Err(e) = answer(stream) {
                    eprintln!("hello: {e}");
                }
            });
        }
    });
    sys::reap_until_stopped();
    println!("hello: stopping");
    Ok(())
}

fn answer(stream: TcpStream) -> io::Result<()> {
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    let peer = stream.peer_addr()?;
    let mut reader = BufReader::new(stream.try_clone()?);
    let mut stream = stream;
    loop {
        let Some(line) = read_line(&mut reader)? else { return Ok(()) };
        let mut words = line.split(' ');
        let method = words.next().unwrap_or("");
        let target = words.next().unwrap_or("/");
        let mut close = words.next() != Some("HTTP/1.1");
        let mut is_probe = false;
        for count in 0.. {
            match read_line(&mut reader)? {
                Some(header) if !header.is_empty() && count < MAX_HEADERS => {
                    let header = header.to_ascii_lowercase().replace(' ', "");
                    close |= header == "connection:close";
                    is_probe |= header.starts_with("user-agent:kube-probe/");
                }
                _ => break,
            }
        }
        let path = target.split('?').next().unwrap_or("/");
        let (status, body) = respond(method, path);
        if !is_probe || !status.starts_with("200") {
            println!("{} {method} {target} {}", peer.ip(), &status[..3]);
        }
        let connection = if close { "close" } else { "keep-alive" };
        let head = format!(
            "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\nConnection: {connection}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes())?;
        if method != "HEAD" {
            stream.write_all(&body)?;
        }
        if close {
            return Ok(());
        }
    }
}

fn read_line(reader: &mut impl BufRead) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    match reader.by_ref().take(MAX_LINE).read_until(b'\n', &mut line) {
        Ok(0) => Ok(None),
        Ok(_) => Ok(Some(String::from_utf8_lossy(&line).trim_end().to_owned())),
        // The connection was idle for too long.
        Err(e) if matches!(e.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => Ok(None),
        Err(e) => Err(e),
    }
}

fn respond(method: &str, path: &str) -> (&'static str, Vec<u8>) {
    if method != "GET" && method != "HEAD" {
        return ("405 Method Not Allowed", b"only GET\n".to_vec());
    }
    match path {
        "/" => ("200 OK", about().into_bytes()),
        "/healthz" | "/readyz" | "/livez" => ("200 OK", b"ok\n".to_vec()),
        "/config" | "/config/" => list_config(),
        _ => match path.strip_prefix("/config/") {
            Some(name) => config_file(name),
            None => ("404 Not Found", b"not found\n".to_vec()),
        },
    }
}

fn about() -> String {
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let variable = |name: &str| std::env::var(name).ok().filter(|v| !v.is_empty());
    let mut text =
        format!("Hello from pod {}", variable("POD_NAME").unwrap_or_else(|| hostname.trim().to_owned()));
    for (label, name) in [("namespace", "POD_NAMESPACE"), ("node", "NODE_NAME")] {
        if let Some(value) = variable(name) {
            text += &format!("\n{label}: {value}");
        }
    }
    if let Some(address) = variable("POD_IPS").or_else(|| variable("POD_IP")).or_else(own_address) {
        text += &format!("\naddress: {address}");
    }
    text + "\n"
}

/// Returns this machine's source address for external traffic; no packet is sent.
fn own_address() -> Option<String> {
    let socket = UdpSocket::bind("0.0.0.0:0").ok()?;
    socket.connect("192.0.2.1:9").ok()?;
    Some(socket.local_addr().ok()?.ip().to_string())
}

fn config_dir() -> String {
    std::env::var("CONFIG_DIR").unwrap_or_else(|_| DEFAULT_CONFIG_DIR.to_owned())
}

/// Lists the files. Names that begin with a dot are left out: mounted ConfigMaps keep their versions in such
/// directories.
fn list_config() -> (&'static str, Vec<u8>) {
    match std::fs::read_dir(config_dir()) {
        Ok(entries) => {
            let names = entries.flatten().map(|e| e.file_name().to_string_lossy().into_owned());
            let mut names: Vec<String> = names.filter(|n| !n.starts_with('.')).collect();
            names.sort();
            ("200 OK", names.iter().map(|n| format!("{n}\n")).collect::<String>().into_bytes())
        }
        Err(e) => ("404 Not Found", format!("{e}\n").into_bytes()),
    }
}

fn config_file(name: &str) -> (&'static str, Vec<u8>) {
    let path = Path::new(name);
    if !path.components().all(|c| matches!(c, Component::Normal(_))) {
        return ("404 Not Found", b"not found\n".to_vec());
    }
    match std::fs::read(Path::new(&config_dir()).join(path)) {
        Ok(bytes) => ("200 OK", bytes),
        Err(e) => ("404 Not Found", format!("{e}\n").into_bytes()),
    }
}
