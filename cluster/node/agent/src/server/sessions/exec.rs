//! `/exec/NAMESPACE/POD[/UID]/CONTAINER` and `/attach/...`: checks the request, then upgrades its connection.

use std::sync::Arc;

use http::{Request, Response, StatusCode};
use runtime::{ExecError, ExecSpec, Runtime};
use tokio::sync::mpsc;

use super::remote_command::{self, Client, Output, RequestedStreams};
use super::{spdy, ws};
use crate::common::metrics::Metrics;
use crate::server::Server;
use crate::server::limits::SessionGuard;
use crate::server::response::{Body, ContainerPath, Query, text};

/// Exec or attach in one container.
struct ContainerCommand {
    runtime: Arc<Runtime>,
    metrics: Metrics,
    id: String,
    /// `None`: attach.
    command: Option<Vec<String>>,
    requested: RequestedStreams,
    /// Ends the session when the client closes stdin. The container keeps running.
    ends_with_input: bool,
}

pub async fn serve(
    server: &Server,
    request: Request<Body>,
    is_exec: bool,
    path: &ContainerPath,
    guard: SessionGuard,
) -> Response<Body> {
    let (ContainerPath { namespace, pod, uid, container }, query) = (path, Query::of(request.uri()));
    let Some(worker) = server.workers.find(namespace, pod, uid.as_deref()) else {
        return text(StatusCode::NOT_FOUND, "pod does not exist");
    };
    let (id, container) = {
        let view = worker.view.borrow();
        let found = view.state.by_name(container).map(|i| &view.state.containers[i]);
        let running = found.and_then(|c| c.run.instance().map(|i| (i.id.clone(), c.spec.clone())));
        match running {
            Some(found) => found,
            None => {
                let message = format!("container not found (\"{container}\")");
                return text(StatusCode::INTERNAL_SERVER_ERROR, &message);
            }
        }
    };
    let container_tty = container.tty == Some(true);
    let tty = if is_exec { query.flag(&["tty"]) } else { container_tty };
    let requested = RequestedStreams {
        stdin: query.flag(&["input", "stdin"]),
        stdout: query.flag(&["output", "stdout"]),
        stderr: query.flag(&["error", "stderr"]) && !tty,
        tty,
    };
    if !(requested.stdin || requested.stdout || requested.stderr) {
        return text(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr");
    }
    let command = is_exec.then(|| query.all("command"));
    if command.as_ref().is_some_and(Vec::is_empty) {
        return text(StatusCode::BAD_REQUEST, "you must specify at least 1 command");
    }
    // With stdinOnce, the end of the input is passed on to the container, which then ends the session.
    let closes_input = container.stdin_once == Some(true) && !container_tty;
    let ends_with_input = !is_exec && requested.stdin && !closes_input;
    let runtime = server.runtime.clone();
    let metrics = server.metrics.clone();
    let command = ContainerCommand { runtime, metrics, id, command, requested, ends_with_input };
    if ws::is_upgrade(&request) {
        ws::run_command(request, requested, guard, move |client| command.run(client))
    } else if spdy::is_upgrade(&request) {
        spdy::run_command(request, requested, guard, move |client| command.run(client))
    } else {
        text(StatusCode::BAD_REQUEST, "Upgrade request required")
    }
}

impl ContainerCommand {
    /// Executes or attaches, and reports the result to the client.
    async fn run(self, client: Client) {
        let ContainerCommand { runtime, metrics, id, command, requested, ends_with_input } = self;
        match command {
            Some(command) => {
                let exec = ExecSpec {
                    cmd: command.clone(),
                    tty: requested.tty,
                    stdin: requested.stdin,
                    env: terminal_env(requested),
                };
                match metrics.operation("exec", runtime.exec(&id, exec)).await {
                    Ok(session) => {
                        remote_command::run(session, client, false, |code| match code {
                            Ok(code) => remote_command::command_ended(&command, code),
                            Err(error) => remote_command::internal_error(&error.to_string()),
                        })
                        .await;
                    }
                    Err(error) => report_error(&client.out, &error).await,
                }
            }
            None => match metrics.operation("attach", runtime.attach(&id, requested.stdin)).await {
                Ok(session) => {
                    remote_command::run(session, client, ends_with_input, |code| match code {
                        Ok(_) => remote_command::success(),
                        Err(error) => remote_command::internal_error(&error.to_string()),
                    })
                    .await;
                }
                Err(error) => report_error(&client.out, &ExecError::Runtime(error)).await,
            },
        }
    }
}

fn terminal_env(requested: RequestedStreams) -> Vec<(String, String)> {
    if requested.tty { vec![("TERM".to_owned(), "xterm".to_owned())] } else { Vec::new() }
}

async fn report_error(out: &mpsc::Sender<Output>, error: &ExecError) {
    let message = format!("error executing command in container: {error}");
    // The client may be gone.
    let _ = out.send(Output::End(remote_command::internal_error(&message))).await;
}
