//! A server, the front ends and proxies before it, and the files that kubeconfigs name.
//!
//! The audit log shows the whole route of a request: nginx adds what it saw to the User-Agent, and each kind of proxy connects from
//! an address of its own.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use test_support::openssl::Request;
use test_support::ports::free_address;
use test_support::{debian, run, wait};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt};

use crate::cluster::support::tools;
use crate::envtest::Process;
use crate::restore::server::{Host, Server};

const USERS: [&str; 6] = ["alice", "bob", "ec", "rsa", "other", "e30.eyJleHAiOjQxMDI0NDQ4MDB9.e30"];

/// Saves its input, and prints the credential that its arguments select.
const PLUGIN: &str = r#"#!/bin/sh
printf %s "$KUBERNETES_EXEC_INFO" > "$HOME/exec-info"
version=$(grep -o 'client.authentication.k8s.io/v1[a-z0-9]*' "$HOME/exec-info" | head -n 1)
status="{\"token\": \"${2:-$TOKEN}\"}"
if [ "$1" = certificate ]; then status=$(cat "${0%/*}/certificate.json"); fi
printf '{"apiVersion": "%s", "kind": "ExecCredential", "status": %s}' "$version" "$status"
[ "$1" != fail ]"#;

/// Like Rancher or Teleport, it replaces a client certificate with its own credential for that user.
const NGINX: &str = r#"daemon off; master_process off; pid pid; error_log stderr emerg; events {}
http {
  access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  ssl_certificate server.crt; ssl_certificate_key server.key; ssl_client_certificate ca.crt; ssl_verify_client optional;
  map $ssl_client_s_dn $credential { ~CN=(\w+) "Bearer $1"; default $http_authorization; }
  map $http_accept_encoding $gzip { ~gzip yes; default no; }
  upstream api { server 127.0.0.1:<api>; keepalive 8; }
  proxy_http_version 1.1; proxy_buffering off; proxy_set_header Connection "";
  proxy_set_header Authorization $credential; proxy_set_header X-Forwarded-For $remote_addr;
  proxy_set_header User-Agent "$http_user_agent|nginx:$server_port name=$ssl_server_name basic=$remote_user gzip=$gzip";
  server {
    listen 127.0.0.1:<http1> ssl; listen 127.0.0.1:<plain>;
    location / { proxy_pass https://api; }
    location /k8s/clusters/c-1/ { proxy_pass https://api/; }
  }
  server { listen 127.0.0.1:<http2> ssl http2; location /k8s/clusters/c-1/ { proxy_pass https://api/; } }
}"#;

pub struct Lab {
    /// Directory of the files that kubeconfigs name.
    pub files: PathBuf,
    /// Home and working directory of the commands.
    pub home: PathBuf,
    placeholders: Vec<(&'static str, String)>,
    audit: BufReader<File>,
    _running: (Vec<Process>, tokio::runtime::Runtime, Server, tempfile::TempDir),
}

impl Lab {
    pub fn start() -> Lab {
        let dir = tempfile::tempdir().unwrap();
        let [files, home] = ["files", "home"].map(|name| dir.path().join(name));
        std::fs::create_dir(&files).and_then(|()| std::fs::create_dir(&home)).unwrap();
        write_files(&files);
        let host = Host::new(dir.path(), vec![("TRIREME_LOG", "error".into())]);
        let options = "tls-cert-file=server.crt tls-private-key-file=server.key client-ca-file=ca.crt \
                       token-auth-file=tokens.csv audit-policy-file=policy.json audit-log-path=audit.log";
        let options = options.replace('=', &format!("={}/", files.display()));
        let options: Vec<_> = options.split(' ').map(|option| format!("--{option}")).collect();
        let server = host.start(&options.iter().map(String::as_str).collect::<Vec<_>>());

        let ports = ["http1", "http2", "plain", "kubectl", "proxy", "closed"];
        let mut placeholders = ports.map(|name| (name, free_address().port().to_string())).to_vec();
        placeholders.push(("api", host.url().rsplit(':').next().unwrap().to_owned()));
        placeholders.push(("dir", files.display().to_string()));
        for name in ["ca.crt", "ec.crt", "ec.key", "rsa.crt", "rsa.key"] {
            placeholders.push((name, BASE64_STANDARD.encode(std::fs::read(files.join(name)).unwrap())));
        }
        let audit =
            BufReader::new(wait::until("the audit log exists", || File::open(files.join("audit.log"))));
        let running = (Vec::new(), tokio::runtime::Runtime::new().unwrap(), server, dir);
        let mut lab = Lab { files, home, placeholders, audit, _running: running };
        lab.create_objects();
        lab.start_front_ends();
        lab.requests();
        lab
    }

    /// Replaces the placeholders of `features.yaml`.
    pub fn fill(&self, text: &str) -> String {
        self.placeholders
            .iter()
            .fold(text.to_owned(), |text, (name, value)| text.replace(&format!("<{name}>"), value))
    }

    /// Returns the audit events of the authenticated requests since the last call. Those of controllers have no source.
    pub fn requests(&mut self) -> Vec<Value> {
        let (mut open, mut complete, mut line) = (HashSet::new(), Vec::new(), String::new());
        wait::until("all requests are complete", || {
            while self.audit.read_line(&mut line).unwrap() > 0 && line.ends_with('\n') {
                let event: Value = serde_json::from_str(&std::mem::take(&mut line)).unwrap();
                if event["sourceIPs"].is_null() || event["user"]["username"].is_null() {
                    continue;
                }
                if event["stage"] == "RequestReceived" {
                    open.insert(event["auditID"].to_string());
                } else if event["stage"] == "ResponseComplete" {
                    open.remove(&event["auditID"].to_string());
                    complete.push(event);
                }
            }
            wait::check(open.clone(), HashSet::is_empty)
        });
        complete
    }

    fn kubectl(&self, line: &str) -> Command {
        let options = "--server=https://127.0.0.1:<api> --certificate-authority=ca.crt --token=other";
        let mut command = Command::new(tools::kubectl());
        command.env_clear().env("HOME", &self.home).current_dir(&self.files);
        command.args(self.fill(&format!("{line} {options}")).split(' '));
        command
    }

    /// Everybody may read, so that a command with a wrong user succeeds, and only `system:masters` may write.
    fn create_objects(&self) {
        for line in [
            "create clusterrole reader --verb=get,list,watch --resource=*.*",
            "create clusterrolebinding reader --clusterrole=reader --group=system:authenticated --group=system:unauthenticated",
            "create clusterrolebinding discovery --clusterrole=system:discovery --group=system:unauthenticated",
            "create configmap shop",
            "label configmap shop colour=red",
        ] {
            run(&mut self.kubectl(line));
        }
    }

    fn start_front_ends(&mut self) {
        std::fs::write(self.files.join("nginx.conf"), self.fill(NGINX)).unwrap();
        let mut nginx = Command::new(debian::program("nginx", "nginx"));
        nginx.args(["-p", ".", "-e", "stderr", "-c", "nginx.conf"]).current_dir(&self.files);
        let mut kubectl = self.kubectl("proxy --port=<kubectl>");
        self._running.0 =
            vec![Process::start(&mut nginx), Process::start(kubectl.stdout(std::process::Stdio::null()))];
        let address = self.fill("127.0.0.1:<proxy>");
        self._running.1.spawn(async move {
            let listener = tokio::net::TcpListener::bind(address).await.unwrap();
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(proxy(client));
            }
        });
        for address in ["127.0.0.1:<http2>", "127.0.0.1:<kubectl>", "127.0.0.1:<proxy>"] {
            wait::until(address, || TcpStream::connect(self.fill(address)));
        }
    }
}

fn write_files(dir: &std::path::Path) {
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
    let ca = Request::new("/CN=ca", "basicConstraints=critical,CA:TRUE").issue(None, dir);
    write("ca.crt", &ca.certificate);
    for (name, key, extensions) in [
        ("server", "P-256", "subjectAltName=IP:127.0.0.1,IP:0.0.0.0,DNS:api.test"),
        ("rsa", "2048", "extendedKeyUsage=clientAuth"),
        ("ec", "P-256", "extendedKeyUsage=clientAuth"),
    ] {
        let subject = format!("/O=system:masters/O=team-{name}/CN={name}");
        let issued = Request { key, ..Request::new(&subject, extensions) }.issue(Some(&ca), dir);
        write(&format!("{name}.crt"), &issued.certificate);
        write(&format!("{name}.key"), &issued.key);
        let convert = format!("pkey -traditional -in {name}.key -out {name}.old");
        run(Command::new(tools::openssl()).args(convert.split(' ')).current_dir(dir));
        if name == "ec" {
            let status = json!({"clientCertificateData": issued.certificate, "clientKeyData": issued.key});
            write("certificate.json", &status.to_string());
        }
    }
    write("tokens.csv", &USERS.map(|name| format!("{name},{name},uid-{name},\"system:masters\"\n")).concat());
    write(
        "policy.json",
        r#"{"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]}"#,
    );
    write("bob.token", "bob\n");
    write("plugin", PLUGIN);
    std::fs::set_permissions(dir.join("plugin"), PermissionsExt::from_mode(0o755)).unwrap();
}

/// Serves one connection as a proxy for SOCKS5 or HTTP. It connects to the requested port of 127.0.0.1, whatever the host.
async fn proxy(client: tokio::net::TcpStream) -> io::Result<()> {
    let mut client = tokio::io::BufReader::new(client);
    let mut head = String::new();
    let (source, port, reply): (u8, u16, &[u8]) = if client.fill_buf().await?.starts_with(&[5]) {
        let [_version, methods] = client.read_u16().await?.to_be_bytes();
        client.read_exact(&mut vec![0; methods.into()]).await?;
        client.write_all(&[5, 0]).await?;
        let [.., address_type] = client.read_u32().await?.to_be_bytes();
        let length = match address_type {
            1 => 4,
            3 => client.read_u8().await?,
            _ => 16,
        };
        client.read_exact(&mut vec![0; length.into()]).await?;
        (5, client.read_u16().await?, &[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])
    } else {
        while client.read_line(&mut head).await? > "\r\n".len() {}
        let target: Option<http::Uri> = head.split(' ').nth(1).and_then(|target| target.parse().ok());
        let port = target.and_then(|target| target.port_u16()).ok_or(io::ErrorKind::InvalidData)?;
        let source = if head.contains(&BASE64_STANDARD.encode("jane:secret")) { 3 } else { 2 };
        (source, port, if head.starts_with("CONNECT ") { b"HTTP/1.1 200 OK\r\n\r\n" } else { b"" })
    };
    let socket = tokio::net::TcpSocket::new_v4()?;
    socket.bind(SocketAddr::from(([127, 0, 0, source], 0)))?;
    let mut server = socket.connect(SocketAddr::from(([127, 0, 0, 1], port))).await?;
    if reply.is_empty() {
        server.write_all(head.as_bytes()).await?;
    }
    client.write_all(reply).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}
