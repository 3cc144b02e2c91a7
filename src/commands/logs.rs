//! `trireme logs`: searches the logs of all pods, also of deleted ones.

use std::io::Write;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api::json::Value;
use futures::{AsyncBufReadExt, TryStreamExt};
use jiff::Timestamp;
use observe::logs::{Entry, Line, MAX_LIMIT, Query};
use why::cause::{Kind, parse_kind};

use crate::commands::admin::connect::Target;
use terminal::requests::request;

const RECONNECT_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Options of `trireme logs`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Pod, workload, Service or node whose logs are searched, such as deploy/web. Other text is taken as the pattern.
    #[arg(value_name = "KIND/NAME")]
    object: Option<String>,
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
    /// Continue with new lines as they are written.
    #[arg(long, short)]
    follow: bool,
    /// Print each line as a JSON object.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Prints the lines, the oldest first. Warnings about missing logs go to standard error.
pub fn run(mut options: Options) -> Result<()> {
    let now = Timestamp::now();
    let namespace = options.target.list_namespace(
        options.namespace.as_deref(),
        options.all_namespaces,
        "all namespaces",
    )?;
    options.namespace = namespace.map(str::to_owned);
    let object = options.object.as_deref().and_then(parse_object);
    if object.is_none() {
        options.use_object_as_pattern("is not the KIND/NAME of a pod, workload, Service or node")?;
    }
    options.path(now)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = options.target.client()?;
        if let Some((kind, name)) = object {
            options.select(&client, kind, name).await?;
        }
        loop {
            let last_time = print(&client, &options, &options.path(now)?).await?;
            if !options.follow {
                if let (None, Some(pattern)) = (&last_time, &options.pattern) {
                    eprintln!("No line matches the regular expression {pattern:?}.");
                }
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
    let body =
        client.request_stream(request("GET", path, None)?).await.map_err(|error| options.refusal(error))?;
    let mut lines = std::pin::pin!(body.lines());
    let mut newest = None;
    // Unless it follows, the server sends the newest line first.
    let mut reversed = Vec::new();
    while let Some(text) = lines.try_next().await.context("the connection to the server broke")? {
        let entry = match serde_json::from_str(&text).context("unexpected response")? {
            Line::Warning { warning } => {
                eprintln!("warning: {}", printable(&warning));
                continue;
            }
            Line::Entry(entry) => entry,
        };
        let line = if options.json { text } else { format(&entry) };
        match options.follow {
            true => write_line(&line)?,
            false => reversed.push(line),
        }
        newest = newest.max(Some(entry.time));
    }
    reversed.iter().rev().try_for_each(|line| write_line(line))?;
    Ok(newest)
}

fn write_line(line: &str) -> Result<()> {
    match writeln!(std::io::stdout(), "{line}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        written => Ok(written?),
    }
}

/// Returns the kind and the name, if the text names an object that has logs.
fn parse_object(text: &str) -> Option<(Kind, String)> {
    let is_name = |name: &str| api::formats::names::subdomain(name).is_empty();
    let (kind, name) =
        text.split_once('/').filter(|(kind, name)| is_name(&kind.to_lowercase()) && is_name(name))?;
    let kind = parse_kind(kind).ok()?;
    (kind.is_workload() || matches!(kind.name, "pod" | "service" | "node")).then(|| (kind, name.to_owned()))
}

impl Options {
    /// Fails with `reason` if there is a pattern already.
    fn use_object_as_pattern(&mut self, reason: &str) -> Result<()> {
        if let (Some(object), Some(_)) = (&self.object, &self.pattern) {
            bail!("{object:?} {reason}");
        }
        self.pattern = self.object.take();
        Ok(())
    }

    /// Narrows the search to the pods of an object. A pod or node need not exist, because its logs outlive it.
    async fn select(&mut self, client: &kube::Client, kind: Kind, name: String) -> Result<()> {
        if matches!(kind.name, "pod" | "node") {
            let option = if kind.name == "pod" { &mut self.pod } else { &mut self.node };
            if option.is_some() {
                return self.use_object_as_pattern(&format!("conflicts with --{}", kind.name));
            }
            *option = Some(name);
            return Ok(());
        }
        let label = format!("{}/{name}", kind.name);
        let collection = kind.path(self.namespace.as_deref().unwrap_or_default());
        let path = format!("{collection}?fieldSelector=metadata.name%3D{name}");
        let list: Value =
            client.request(request("GET", &path, None)?).await.map_err(|error| self.refusal(error))?;
        let found = api::json::items(&list, "items");
        let namespaces =
            Vec::from_iter(found.iter().map(|object| api::json::text(&object["metadata"], "namespace")));
        let selector = match found {
            [] => {
                self.use_object_as_pattern("was not found")?;
                eprintln!("{label} was not found: searching for the argument as text.");
                return Ok(());
            }
            [workload] if kind.is_workload() => api::selector::format_value(&workload["spec"]["selector"]),
            [service] => api::selector::format_map(&service["spec"]["selector"]),
            _ => bail!("{label} exists in the namespaces {}. Select one with -n", namespaces.join(", ")),
        };
        ensure!(selector != "<none>", "{label} has no selector of pods");
        self.namespace = Some(namespaces[0].to_owned());
        self.selector = Some(match &self.selector {
            Some(own) => format!("{selector},{own}"),
            None => selector,
        });
        Ok(())
    }

    fn refusal(&self, error: kube::Error) -> anyhow::Error {
        match error {
            kube::Error::Api(status) if status.code == 403 && self.namespace.is_none() => {
                anyhow!("{}. Select a namespace with -n", status.message)
            }
            kube::Error::Api(status) => anyhow!("{}", status.message),
            error => error.into(),
        }
    }

    fn path(&self, now: Timestamp) -> Result<String> {
        let time = |flag: &str, text: &Option<String>| {
            let parse = |text: &String| {
                let ago = || now.checked_sub(terminal::duration::parse(text).ok()?).ok();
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
        if let Some(reason) = api::formats::names::subdomain(namespace).first() {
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
    text.trim_end_matches('\r').replace(
        |character: char| terminal::output::controls_layout(character) && character != '\t',
        "\u{fffd}",
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_line_cannot_control_the_terminal_or_reverse_its_text() {
        assert_eq!(super::printable("a\x1b\u{202e}\tb\r"), "a\u{fffd}\u{fffd}\tb");
    }
}
