//! The network around a laptop, in a namespace of its own: name servers, a company's proxy, Docker Hub and other servers.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record, RecordType};
use rustix::thread::{UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::cluster::images::{PASSWORDS, Registry};
use crate::cluster::support::{oci, tools};

/// The address of all outside servers.
pub const SERVER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);
/// Ports of servers that echo, that speak first, and that reset the connection.
pub const ECHO: u16 = 7;
pub const GREETING: u16 = 25;
pub const RESET: u16 = 9;
/// The proxy, with its password `p@ss`.
pub const PROXY: &str = "http://ann:p%40ss@192.168.2.1:3128";
const PROXY_LOGIN: &str = "Basic YW5uOnBAc3M=";

pub struct World {
    /// Certificate of the CA with which the company signs Docker Hub's.
    pub ca_file: PathBuf,
    /// First lines of the requests that the proxy has served.
    pub proxied: Arc<Mutex<Vec<String>>>,
    _registry: Registry,
}

/// Runs `ip` once for each of the commands, which semicolons separate. Returns the output.
pub fn ip(commands: &str) -> String {
    let run =
        |line: &str| test_support::run(Command::new(tools::iproute("ip")).args(line.split_whitespace()));
    commands.split(';').map(run).collect()
}

/// Runs `work` on a thread in a network namespace.
pub fn in_namespace<T: Send>(namespace: &File, work: impl FnOnce() -> T + Send) -> T {
    let entered =
        || move_into_link_name_space(namespace.as_fd(), None).map(|()| work()).expect("a namespace");
    thread::scope(|scope| scope.spawn(entered).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl World {
    /// Connects the interface `wifi` of this thread's namespace to the networks 192.168.1.0/24 and 192.168.2.0/24. Each has its
    /// router and name server at the first address.
    pub fn start(dir: &Path) -> World {
        let laptop = File::open("/proc/thread-self/ns/net").expect("a namespace");
        in_namespace(&laptop, || {
            // SAFETY: only this thread, and the threads and processes that it starts, use the new namespace.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("a network namespace");
            let laptop = format!("/proc/{}/fd/{}", std::process::id(), laptop.as_raw_fd());
            ip(&format!(
                "link add lan type veth peer name wifi netns {laptop}; link set lan up; link set lo up"
            ));
            ip(&format!(
                "addr add 192.168.1.1/24 dev lan; addr add 192.168.2.1/24 dev lan; addr add {SERVER} dev lo"
            ));
            // Each packet for a closed port gets its error, and one for another address gets none.
            for setting in ["icmp_ratemask", "ip_forward"] {
                std::fs::write(format!("/proc/sys/net/ipv4/{setting}"), "0").expect("a setting");
            }
            serve_names("192.168.1.1", "home.example.");
            serve_names("192.168.2.1", "office.example.");
            serve_others();
            let proxied = Arc::<Mutex<Vec<String>>>::default();
            let log = proxied.clone();
            serve(3128, move |client| proxy(client, &log));
            let ca_file = dir.join("company-ca.pem");
            World { _registry: docker_hub(dir, &ca_file), ca_file, proxied }
        })
    }
}

/// Serves `library/nginx` to the user `captain`, with TLS.
fn docker_hub(dir: &Path, ca_file: &Path) -> Registry {
    let plain = Registry::start(dir, 5000, "");
    oci::with_command(&["sh", "-c", "exec busybox httpd -f -p 80 -h /src"]).push(
        "127.0.0.1:5000",
        "library/nginx",
        "latest",
    );
    drop(plain);
    let identity =
        rcgen::generate_simple_self_signed(["registry-1.docker.io".to_owned()]).expect("a certificate");
    let [key, passwords] = ["hub.key", "htpasswd"].map(|name| dir.join(name));
    for (path, text) in [
        (ca_file, identity.cert.pem()),
        (&key, identity.signing_key.serialize_pem()),
        (&passwords, PASSWORDS.into()),
    ] {
        std::fs::write(path, text).expect("a file");
    }
    let [ca_file, key, passwords] = [ca_file, &key, &passwords].map(Path::display);
    let more = format!(
        "  tls: {{certificate: {ca_file}, key: {key}}}\nauth: {{htpasswd: {{realm: hub, path: {passwords}}}}}\n"
    );
    Registry::start_on(dir, (SERVER, 443).into(), &more)
}

/// Resolves Docker Hub and `own_name`. Docker Hub also has an IPv6 address, which does not answer.
fn serve_names(address: &str, own_name: &'static str) {
    let socket = UdpSocket::bind((address, 53)).expect("a socket");
    let mut buffer = [0; 512];
    thread::spawn(move || {
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let query = Message::from_vec(&buffer[..length]).expect("a query");
            let mut response = Message::response(query.metadata.id, query.metadata.op_code);
            response.metadata.recursion_available = true;
            let question = &query.queries[0];
            let name = question.name().to_ascii();
            let data = match (name == own_name, name == "registry-1.docker.io.", question.query_type()) {
                (false, false, _) => {
                    response.metadata.response_code = ResponseCode::NXDomain;
                    None
                }
                (_, _, RecordType::A) => Some(RData::A(SERVER.into())),
                (_, true, RecordType::AAAA) => {
                    Some(RData::AAAA("2a00:db8::443".parse().expect("an address")))
                }
                _ => None,
            };
            response.answers.extend(data.map(|data| Record::from_rdata(question.name().clone(), 0, data)));
            response.queries = query.queries;
            socket
                .send_to(&response.to_vec().expect("a response"), client)
                .expect("the client is on the link");
        }
    });
}

fn serve_others() {
    serve(ECHO, |stream| io::copy(&mut &stream, &mut &stream).map(drop));
    serve(GREETING, |mut stream| stream.write_all(b"220 hello"));
    serve(RESET, |mut stream| {
        stream.read_exact(&mut [0])?;
        Ok(rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?)
    });
    serve(80, |stream| answer_http(&stream, "outside"));
    let socket = UdpSocket::bind((SERVER, ECHO)).expect("a socket");
    let mut buffer = vec![0; 1 << 16];
    thread::spawn(move || {
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            // The laptop may have left the network.
            let _ = socket.send_to(&buffer[..length], client);
        }
    });
}

fn serve(port: u16, handle: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static) {
    serve_on(TcpListener::bind(("0.0.0.0", port)).expect("a free port"), handle);
}

/// Handles each connection on a thread of its own. Clients notice its failures.
pub fn serve_on(listener: TcpListener, handle: impl Fn(TcpStream) -> io::Result<()> + Send + Sync + 'static) {
    let handle = Arc::new(handle);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(stream));
        }
    });
}

fn read_head(stream: &TcpStream) -> Vec<String> {
    BufReader::new(stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect()
}

/// Reads a request, and responds with this text.
pub fn answer_http(mut stream: &TcpStream, text: &str) -> io::Result<()> {
    read_head(stream);
    write!(stream, "HTTP/1.0 200 OK\r\n\r\n{text}")
}

/// Opens tunnels to Docker Hub, and answers plain requests itself.
fn proxy(mut client: TcpStream, log: &Mutex<Vec<String>>) -> io::Result<()> {
    let head = read_head(&client);
    if !head.contains(&format!("Proxy-Authorization: {PROXY_LOGIN}")) {
        return client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\ncontent-length: 0\r\n\r\n");
    }
    log.lock().expect("no panic").push(head[0].clone());
    if !head[0].starts_with("CONNECT") {
        return client.write_all(b"HTTP/1.0 200 OK\r\n\r\nproxied");
    }
    if !head[0].contains("registry-1.docker.io:443") {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
    }
    let server = TcpStream::connect((SERVER, 443))?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Write))
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(&client, &server));
        copy(&server, &client)
    })
}
