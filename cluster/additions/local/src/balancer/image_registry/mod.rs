//! Image registry of a local cluster, to which tools such as Tilt and Skaffold push: the pull and push parts of the OCI
//! distribution specification.
//!
//! It has no password. It listens only on 127.0.0.1, and refuses the programs of other users and the requests of web pages.
//!
//! - `clients`: the user of a connection; `storage`: uploads, blobs and tags

pub mod clients;
mod storage;

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::TryStreamExt;
use http::response::Builder;
use http_body_util::{BodyExt, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, LOCATION, ORIGIN, RANGE};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio_util::io::ReaderStream;

use host::{http_server, private_files};
use storage::Storage;

/// The port that setups for kind commonly use.
const DEFAULT_PORT: u16 = 5001;
const PORT_FILE: &str = "port";
const CONTENT_DIGEST: &str = "docker-content-digest";
const OPAQUE: &str = "application/octet-stream";
const CHUNK_BYTES: usize = 256 << 10;

type Reply = Response<UnsyncBoxBody<Bytes, io::Error>>;

/// Returns the port on which the registry in `dir` listened last.
pub fn port(dir: &Path) -> Option<u16> {
    std::fs::read_to_string(dir.join(PORT_FILE)).ok()?.parse().ok()
}

/// Serves the images in `dir` in the background. The port is part of their names, so it changes only if it is in use.
pub async fn start(dir: &Path) -> Result<()> {
    private_files::create_dir(dir)?;
    let storage = Arc::new(Storage::open(dir).with_context(|| format!("open {}", dir.display()))?);
    let listener = match TcpListener::bind(("127.0.0.1", port(dir).unwrap_or(DEFAULT_PORT))).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => TcpListener::bind(("127.0.0.1", 0)).await?,
        bound => bound?,
    };
    private_files::write(&dir.join(PORT_FILE), listener.local_addr()?.port().to_string().as_bytes())?;
    tokio::spawn(async move {
        loop {
            let (stream, _) = http_server::accept(&listener).await;
            let storage = storage.clone();
            tokio::spawn(async move {
                let ends = stream.peer_addr().ok().zip(stream.local_addr().ok());
                let check =
                    move || ends.is_some_and(|(client, server)| clients::inherited().allows(client, server));
                let is_allowed = tokio::task::spawn_blocking(check).await.unwrap_or(false);
                let service =
                    hyper::service::service_fn(move |request| respond(request, storage.clone(), is_allowed));
                let connection = http_server::builder().serve_connection(TokioIo::new(stream), service);
                if let Err(error) = connection.await {
                    tracing::debug!(%error, "registry connection failed");
                }
            });
        }
    });
    Ok(())
}

async fn respond(
    request: Request<Incoming>,
    storage: Arc<Storage>,
    is_allowed: bool,
) -> Result<Reply, Infallible> {
    let unknown =
        if request.uri().path().contains("/manifests/") { "MANIFEST_UNKNOWN" } else { "BLOB_UNKNOWN" };
    let refusal = || {
        io::Error::new(ErrorKind::PermissionDenied, "only the cluster's user and root may use this registry")
    };
    let reply = if is_allowed { route(request, &storage).await } else { Err(refusal()) };
    Ok(reply.unwrap_or_else(|error| {
        let (status, code) = match error.kind() {
            ErrorKind::NotFound => (404, unknown),
            ErrorKind::InvalidData => (400, "DIGEST_INVALID"),
            ErrorKind::PermissionDenied => (403, "DENIED"),
            ErrorKind::Unsupported => (405, "UNSUPPORTED"),
            _ => (500, "UNKNOWN"),
        };
        let body = serde_json::json!({"errors": [{"code": code, "message": error.to_string()}]});
        with_text(head(status).header(CONTENT_TYPE, "application/json"), body.to_string())
            .expect("constant headers")
    }))
}

async fn route(request: Request<Incoming>, storage: &Storage) -> io::Result<Reply> {
    // A page of another site sends its origin, or after DNS rebinding its own host name.
    let is_local = matches!(header(&request, HOST).split(':').next(), Some("localhost" | "127.0.0.1"));
    if !is_local || request.headers().contains_key(ORIGIN) {
        return Err(io::Error::new(
            ErrorKind::PermissionDenied,
            "only programs on localhost may use this registry",
        ));
    }
    let path = request.uri().path().to_owned();
    let method = request.method().clone();
    let (parent, last) = path.rsplit_once('/').unwrap_or_default();
    let segments: Vec<&str> = parent.split('/').collect();
    match (method.as_str(), segments.as_slice()) {
        ("GET" | "HEAD", ["", "v2"]) if last.is_empty() => with_text(head(200), "{}".to_owned()),
        ("GET" | "HEAD", ["", "v2", _, .., "blobs"]) => send(storage, last, OPAQUE).await,
        ("GET" | "HEAD", ["", "v2", _, .., "manifests"]) => {
            let (digest, media_type) = storage.resolve(&path).await?;
            send(storage, &digest, if is_manifest_type(&media_type) { &media_type } else { OPAQUE }).await
        }
        ("PUT", ["", "v2", _, .., "manifests"]) => put_manifest(request, storage, parent, last).await,
        ("POST", ["", "v2", _, .., "blobs", "uploads"]) => {
            let id = storage.begin().await?;
            upload(request, storage, parent, &id).await
        }
        ("PATCH" | "PUT", ["", "v2", _, .., "blobs", "uploads"]) => {
            upload(request, storage, parent, last).await
        }
        ("GET" | "HEAD", _) => Err(ErrorKind::NotFound.into()),
        _ => Err(ErrorKind::Unsupported.into()),
    }
}

/// Appends the body to an upload. A request with a digest completes it.
async fn upload(request: Request<Incoming>, storage: &Storage, parent: &str, id: &str) -> io::Result<Reply> {
    let query = request.uri().query().unwrap_or_default().to_ascii_lowercase().replace("%3a", ":");
    let size = storage.append(id, request.into_body()).await?;
    let expected = query.split('&').find_map(|pair| pair.strip_prefix("digest="));
    if expected.is_none() {
        let range = format!("0-{}", size.saturating_sub(1));
        let accepted = head(202).header(LOCATION, format!("{parent}/{id}")).header("docker-upload-uuid", id);
        return with_text(accepted.header(RANGE, range), String::new());
    }
    let digest = storage.finish(id, expected).await?;
    created(parent.trim_end_matches("/uploads"), &digest)
}

async fn put_manifest(
    request: Request<Incoming>,
    storage: &Storage,
    parent: &str,
    reference: &str,
) -> io::Result<Reply> {
    let media_type = header(&request, CONTENT_TYPE).to_owned();
    let id = storage.begin().await?;
    storage.append(&id, request.into_body()).await?;
    let digest = storage.finish(&id, reference.contains(':').then_some(reference)).await?;
    for name in [digest.as_str(), reference] {
        storage.tag(&format!("{parent}/{name}"), &digest, &media_type).await?;
    }
    created(parent, &digest)
}

/// Returns whether a type that an uploader has chosen is one of JSON. A browser would run the scripts of HTML or SVG.
fn is_manifest_type(media_type: &str) -> bool {
    let essence = media_type.split(';').next().unwrap_or_default().trim();
    // Browsers use the last type of a list.
    !media_type.contains(',') && ["+json", "/json", "+prettyjws"].iter().any(|end| essence.ends_with(end))
}

async fn send(storage: &Storage, digest: &str, media_type: &str) -> io::Result<Reply> {
    let file = tokio::fs::File::open(storage.blob(digest)?).await?;
    let size = file.metadata().await?.len();
    let body = StreamBody::new(ReaderStream::with_capacity(file, CHUNK_BYTES).map_ok(Frame::data));
    let found = head(200)
        .header(CONTENT_LENGTH, size)
        .header(CONTENT_TYPE, media_type)
        .header("x-content-type-options", "nosniff")
        .header(CONTENT_DIGEST, digest);
    found.body(UnsyncBoxBody::new(body)).map_err(io::Error::other)
}

fn header(request: &Request<Incoming>, name: HeaderName) -> &str {
    request.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn head(status: u16) -> Builder {
    Response::builder().status(status).header("docker-distribution-api-version", "registry/2.0")
}

fn created(parent: &str, digest: &str) -> io::Result<Reply> {
    with_text(
        head(201).header(LOCATION, format!("{parent}/{digest}")).header(CONTENT_DIGEST, digest),
        String::new(),
    )
}

fn with_text(head: Builder, text: String) -> io::Result<Reply> {
    let body = BodyExt::map_err(Full::new(Bytes::from(text)), io::Error::other);
    head.body(UnsyncBoxBody::new(body)).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn only_verified_uploads_of_local_programs_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let busy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        std::fs::write(dir.path().join(PORT_FILE), busy.local_addr().unwrap().port().to_string()).unwrap();
        start(dir.path()).await.unwrap();
        let port = port(dir.path()).unwrap();
        let ask = async |line: &str, host: &str, body: &str| {
            let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let request =
                format!("{line} HTTP/1.0\r\nHost: {host}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut reply = String::new();
            stream.read_to_string(&mut reply).await.unwrap();
            reply
        };
        let digest = runtime::image::stream_digest(&b"one two"[..]).unwrap();
        let reply = ask("POST /v2/team/app/blobs/uploads/", "localhost", "").await;
        let upload = reply.lines().find_map(|line| line.strip_prefix("location: ")).unwrap();
        for (line, body, expected) in [
            (format!("POST /v2/app/blobs/uploads/?digest={digest}"), "other", "DIGEST_INVALID"),
            (format!("GET /v2/app/blobs/{digest}"), "", "BLOB_UNKNOWN"),
            (format!("PATCH {upload}"), "one ", "range: 0-3"),
            (format!("PUT {upload}?digest={}", digest.replace(':', "%3A")), "two", "201 Created"),
            (format!("HEAD /v2/team/app/blobs/{digest}"), "", "content-length: 7"),
            ("GET /v2/app/blobs/..".to_owned(), "", "BLOB_UNKNOWN"),
            ("PUT /v2/app/manifests/v1".to_owned(), "one two", digest.as_str()),
            (format!("GET /v2/app/manifests/{digest}"), "", "one two"),
            ("GET /v2/other/manifests/v1".to_owned(), "", "MANIFEST_UNKNOWN"),
        ] {
            let reply = ask(&line, "localhost:1", body).await;
            assert!(reply.contains(expected), "{line}: {reply}");
        }
        let manifest = "application/vnd.oci.image.manifest.v1+json";
        for (sent, served) in [(manifest, manifest), ("text/html", OPAQUE), ("a/b+json;,text/html", OPAQUE)] {
            ask("PUT /v2/app/manifests/v2", &format!("localhost:1\r\nContent-Type: {sent}"), "<p>").await;
            let reply = ask("GET /v2/app/manifests/v2", "localhost", "").await;
            assert!(reply.contains(&format!("content-type: {served}\r\n")), "{reply}");
        }
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let oversized =
            format!("GET /v2/ HTTP/1.1\r\nHost: localhost\r\nX: {}\r\n\r\n", "a".repeat(64 << 10));
        stream.write_all(oversized.as_bytes()).await.unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 431");
        for host in ["example.com", "localhost\r\nOrigin: http://example.com"] {
            assert!(ask("GET /v2/", host, "").await.contains("DENIED"), "{host}");
        }
    }
}
