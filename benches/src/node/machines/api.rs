//! Blocking requests, watches and kubectl in the namespace of the benchmarks.

use std::cell::RefCell;
use std::collections::HashSet;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::api::objects::{self, NAMESPACE};
use crate::connection::client::ApiClient;
use crate::connection::target::Target;
use crate::node::exec;

const CONNECTIONS: usize = 10;
/// Longest silence of a watch.
const TIMEOUT: Duration = Duration::from_secs(120);

pub type Request = (Method, String, Bytes);

/// Returns the path of a collection.
pub fn path(resource: &str) -> String {
    let group = match resource {
        "jobs" => "apis/batch",
        "networkpolicies" => "apis/networking.k8s.io",
        "endpointslices" => "apis/discovery.k8s.io",
        _ => "api",
    };
    format!("/{group}/v1/namespaces/{NAMESPACE}/{resource}")
}

pub fn create(resource: &str, object: &Value) -> Request {
    (Method::POST, path(resource), object.to_string().into())
}

pub fn delete(resource: &str, name: &str) -> Request {
    (Method::DELETE, format!("{}/{name}?propagationPolicy=Background", path(resource)), Bytes::new())
}

pub struct Api {
    clients: RefCell<Vec<ApiClient>>,
    runtime: Runtime,
    target: Target,
    kubeconfig: PathBuf,
    kubectl: PathBuf,
}

impl Api {
    pub fn connect(kubeconfig: PathBuf, kubectl: PathBuf) -> Result<Api> {
        // Servers close idle connections of HTTP/1. Those of HTTP/2 last while a thread answers their pings.
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let target = Target::from_kubeconfig(&kubeconfig, &[])?;
        runtime.block_on(objects::make_namespace(&target))?;
        let lasting = target.with_http2();
        let clients =
            runtime.block_on(try_join_all((0..CONNECTIONS).map(|n| ApiClient::connect(&lasting, n))))?;
        Ok(Api { clients: clients.into(), runtime, target, kubeconfig, kubectl })
    }

    pub fn get(&self, path: &str) -> Result<String> {
        let client = &mut self.clients.borrow_mut()[0];
        let body = self.runtime.block_on(client.expect(Method::GET, path, Bytes::new(), &[]))?;
        Ok(String::from_utf8(body.into())?)
    }

    pub fn send(&self, requests: &[Request]) -> Result<()> {
        self.runtime.block_on(send(&mut self.clients.borrow_mut(), requests))
    }

    /// Sends requests, and waits until `count` objects have had a wanted watch event. Without requests, present objects count.
    pub fn send_and_wait(
        &self,
        requests: &[Request],
        resource: &str,
        count: usize,
        is_wanted: impl Fn(&Value) -> bool,
    ) -> Result<()> {
        let mut path = format!("{}?watch=true", path(resource));
        if !requests.is_empty() {
            let list: Value = serde_json::from_str(&self.get(&path.replace("watch=true", "limit=1"))?)?;
            path += &format!(
                "&resourceVersion={}",
                list["metadata"]["resourceVersion"].as_str().context("a list")?
            );
        }
        let watch = async {
            let mut client = ApiClient::connect(&self.target, 0).await?;
            let mut body = client.open(Method::GET, &path, Bytes::new()).await?.into_body();
            let (mut done, mut rest, mut last) = (HashSet::new(), Vec::new(), Value::Null);
            while done.len() < count {
                let frame = tokio::time::timeout(TIMEOUT, body.frame()).await.ok().flatten();
                let frame = frame.with_context(|| {
                    format!("only {} of {count} {resource}. Last event: {last}", done.len())
                })?;
                rest.extend_from_slice(&frame?.into_data().unwrap_or_default());
                let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
                for event in serde_json::Deserializer::from_slice(&rest[..whole]).into_iter() {
                    last = event?;
                    let object = &last["object"];
                    let has_failed = object["status"]["phase"] == "Failed"
                        && object["metadata"]["deletionTimestamp"].is_null();
                    ensure!(last["type"] != "ERROR" && !has_failed, "{last}");
                    done.extend(is_wanted(&last).then(|| object["metadata"]["name"].to_string()));
                }
                rest.drain(..whole);
            }
            Ok(())
        };
        self.runtime
            .block_on(futures::future::try_join(watch, send(&mut self.clients.borrow_mut(), requests)))
            .map(drop)
    }

    /// Runs `true` in a pod, without the start of kubectl.
    pub fn exec_true(&self, pod: &str) -> Result<()> {
        self.runtime.block_on(exec::run_true(&self.target, 0, pod)).map(drop)
    }

    /// Returns kubectl with the words of `line`.
    pub fn kubectl(&self, line: &str) -> Command {
        let mut command = Command::new(&self.kubectl);
        command
            .env("KUBECONFIG", &self.kubeconfig)
            .env("KUBECACHEDIR", self.kubeconfig.with_file_name("kubectl"));
        command.args(["--namespace", NAMESPACE]).args(line.split(' ')).stdin(Stdio::null());
        command
    }

    /// Runs a script in a pod, and returns its output.
    pub fn sh(&self, pod: &str, script: &str) -> Result<String> {
        // Over a WebSocket, some versions of kubectl lose early output.
        output(
            self.kubectl(&format!("exec {pod} -- sh -ec"))
                .arg(script)
                .env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false"),
        )
    }
}

/// Returns the output of a command, without white space at its ends.
pub fn output(command: &mut Command) -> Result<String> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

async fn send(clients: &mut [ApiClient], requests: &[Request]) -> Result<()> {
    let senders = clients.iter_mut().enumerate().map(|(first, client)| async move {
        for (method, path, body) in requests.iter().skip(first).step_by(CONNECTIONS) {
            client.expect(method.clone(), path, body.clone(), &[]).await?;
        }
        Ok(())
    });
    try_join_all(senders).await.map(drop)
}
