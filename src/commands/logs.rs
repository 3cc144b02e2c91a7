//! `trireme logs`: searches the logs of all pods, also of deleted ones.

use std::io::Write;

use anyhow::{Context, Result, anyhow, bail};
use futures::{AsyncBufReadExt, TryStreamExt};
use jiff::Timestamp;
use observe::logs::{Entry, Line, MAX_LIMIT, Query};

use crate::commands::admin::connect::Target;
use crate::support::requests::request;

const RECONNECT_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Options of `trireme logs`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Regular expression that lines must match; `(?i)` at its start ignores case [default: all lines].
    pattern: Option<String>,
    /// Namespace of the pods [default: that of the kubeconfig's context, else all].
    #[arg(long, short)]
    namespace: Option<String>,
    /// Search all namespaces, also if the context names one.
    #[arg(long, short = 'A')]
    all_namespaces: bool,
    /// Label selector of the pods, such as app=web.
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Option<String>,
    /// Name of the pod.
    #[arg(long, value_name = "NAME")]
    pod: Option<String>,
    /// Name of the container.
    #[arg(long, short, value_name = "NAME")]
    container: Option<String>,
    /// Name of the node.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Only lines after this time: a duration before now, such as 15m, or a time such as 2026-01-02T15:04:05Z.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only lines up to this time.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Number of the newest lines to print, at most 5000 [default: 200].
    #[arg(long, value_name = "N")]
    limit: Option<String>,
    /// Print the oldest line first, and then new lines as they are written.
    #[arg(long, short)]
    follow: bool,
    /// Print each line as a JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Prints the lines, the newest first. Warnings about missing logs go to standard error.
pub fn run(mut options: Options) -> Result<()> {
    let now = Timestamp::now();
    let namespace = options.target.list_namespace(
        options.namespace.as_deref(),
        options.all_namespaces,
        "all namespaces",
    )?;
    options.namespace = namespace.map(str::to_owned);
    options.path(now)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = options.target.client()?;
        loop {
            let last_time = print(&client, &options, &options.path(now)?).await?;
            if !options.follow {
                return Ok(());
            }
            // Servers end the response after some minutes.
            (options.since, options.limit) =
                (last_time.or(options.since.take()), Some(MAX_LIMIT.to_string()));
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    })
}

/// Prints one response. Returns the newest time of its lines.
async fn print(client: &kube::Client, options: &Options, path: &str) -> Result<Option<String>> {
    let body = client.request_stream(request("GET", path, None)?).await.map_err(|error| match error {
        kube::Error::Api(status) if status.code == 403 && options.namespace.is_none() => {
            anyhow!("{}. Select a namespace with -n", status.message)
        }
        kube::Error::Api(status) => anyhow!("{}", status.message),
        error => error.into(),
    })?;
    let mut lines = std::pin::pin!(body.lines());
    let mut newest = None;
    while let Some(text) = lines.try_next().await.context("the connection to the server broke")? {
        let entry = match serde_json::from_str(&text).context("unexpected response")? {
            Line::Warning { warning } => {
                eprintln!("warning: {}", printable(&warning));
                continue;
            }
            Line::Entry(entry) => entry,
        };
        match writeln!(std::io::stdout(), "{}", if options.json { text } else { format(&entry) }) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
            written => written?,
        }
        newest = newest.max(Some(entry.time));
    }
    Ok(newest)
}

impl Options {
    fn path(&self, now: Timestamp) -> Result<String> {
        let time = |flag: &str, text: &Option<String>| {
            let parse = |text: &String| {
                let ago = || now.checked_sub(crate::support::duration::parse(text).ok()?).ok();
                let time = text.parse::<Timestamp>().ok().or_else(ago);
                time.with_context(|| {
                    format!("invalid --{flag} {text:?}: must be like 15m, 2d or 2026-01-02T15:04:05Z")
                })
            };
            Ok::<_, anyhow::Error>(text.as_ref().map(parse).transpose()?.map(|time| time.to_string()))
        };
        let parameters = [
            ("pattern", &self.pattern),
            ("labelSelector", &self.selector),
            ("pod", &self.pod),
            ("container", &self.container),
            ("node", &self.node),
            ("since", &time("since", &self.since)?),
            ("until", &time("until", &self.until)?),
            ("limit", &self.limit),
            ("follow", &Some(self.follow.to_string())),
        ];
        let query =
            Query::parse(parameters.map(|(name, value)| (name, value.as_deref().unwrap_or_default())));
        let query = query.map_err(anyhow::Error::msg)?.encode();
        let Some(namespace) = &self.namespace else { return Ok(format!("/trireme/v1/logs?{query}")) };
        if let Some(reason) = api::names::subdomain(namespace).first() {
            bail!("invalid namespace {namespace:?}: {reason}");
        }
        Ok(format!("/trireme/v1/namespaces/{namespace}/logs?{query}"))
    }
}

fn format(Entry { time, namespace, pod, container, text, .. }: &Entry) -> String {
    printable(&format!("{time:.23}Z {namespace}/{pod}/{container} {text}"))
}

/// Lines come from other users' programs: their control characters do not reach the terminal.
fn printable(text: &str) -> String {
    text.trim_end_matches('\r')
        .replace(|character: char| character.is_control() && character != '\t', "\u{fffd}")
}
