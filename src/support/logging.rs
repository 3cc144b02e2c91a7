//! The program's own log, on standard error.

use super::task_warnings::TaskWarnings;
use std::fmt;
use std::io::{self, Write};
use std::sync::LazyLock;
use std::sync::mpsc::{SyncSender, sync_channel};

use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use terminal::output::controls_layout;

/// Libraries that log routine events at a high level, and the level from which their messages matter.
///
/// The handle and the heartbeat workers of openraft log an error for each call that meets a stopped core, also in an orderly stop.
/// The handle returns its errors to the store, and the core logs its own failure.
const QUIET_LIBRARIES: &str =
    "openraft=error,openraft::raft=off,openraft::core::heartbeat=off,hickory_server=warn,object_store=warn";

/// Options of all commands.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "Log")]
pub struct LogOptions {
    /// Lowest level to log: error, warn, info, debug or trace; or a filter such as `store=debug,info` [default: info].
    #[arg(long, global = true, value_name = "LEVEL", env = "TRIREME_LOG")]
    log_level: Option<String>,
    /// Format of the log [default: text].
    #[arg(long, global = true, value_name = "FORMAT", env = "TRIREME_LOG_FORMAT")]
    log_format: Option<Format>,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Text,
    Json,
}

impl LogOptions {
    /// Returns the options for a program with Kubernetes' flags `-v` and `--logging-format`. `TRIREME_LOG` overrides the level.
    pub fn from_verbosity(verbosity: u32, is_json: bool) -> Self {
        let log_level = std::env::var("TRIREME_LOG")
            .ok()
            .or((verbosity >= 4).then(|| "debug,h2=info,rustls=info".to_owned()));
        Self { log_level, log_format: is_json.then_some(Format::Json) }
    }

    pub fn with_default_level(self, level: &str) -> Self {
        Self { log_level: self.log_level.or(Some(level.to_owned())), ..self }
    }

    /// Starts the log.
    pub fn start(&self) {
        let filter = filter(self.log_level.as_deref().unwrap_or_default());
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr.with_filter(|_| agent::may_wait_for_disk()).or_else(|| QueuedLog))
            // When the log cannot be written (full disk), this report would go to the same place and panic.
            .log_internal_errors(false);
        match self.log_format {
            Some(Format::Json) => {
                log.json().flatten_event(true).with_span_list(false).finish().with(TaskWarnings).init()
            }
            Some(Format::Text) | None => {
                let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
                log.with_target(false)
                    .with_ansi(is_terminal)
                    .fmt_fields(EscapedFields)
                    .finish()
                    .with(TaskWarnings)
                    .init();
            }
        }
    }

    /// Returns the flags that give another process of this program the same log.
    pub fn arguments(&self) -> Vec<String> {
        let level = self.log_level.iter().map(|level| format!("--log-level={level}"));
        level.chain((self.log_format == Some(Format::Json)).then(|| "--log-format=json".to_owned())).collect()
    }
}

/// Formats the message and the fields of events and spans. They contain names and texts of users, which must neither add lines
/// nor control a terminal.
struct EscapedFields;

impl<'w> FormatFields<'w> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, writer: Writer<'w>, fields: R) -> fmt::Result {
        DefaultFields::new().format_fields(Writer::new(&mut Escaping(writer)), fields)
    }
}

struct Escaping<'w>(Writer<'w>);

impl fmt::Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        text.chars().try_for_each(|character| match controls_layout(character) {
            true => write!(self.0, "{}", character.escape_default()),
            false => self.0.write_char(character),
        })
    }
}

/// Passes lines to another thread, because the log may be on a hung disk. Drops them while too many wait.
struct QueuedLog;

impl Write for QueuedLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        const MAX_WAITING_LINES: usize = 1000;
        static QUEUE: LazyLock<SyncSender<Vec<u8>>> = LazyLock::new(|| {
            let (queue, lines) = sync_channel::<Vec<u8>>(MAX_WAITING_LINES);
            // There is no other place to report a failed write.
            std::thread::spawn(move || lines.iter().for_each(|line| drop(io::stderr().write_all(&line))));
            queue
        });
        QUEUE.try_send(line.to_vec()).map(|()| line.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An invalid level is only reported: it must not keep a service from starting.
fn filter(level: &str) -> EnvFilter {
    let with_level = |level: &str| EnvFilter::new(format!("{level},{QUIET_LIBRARIES}"));
    if level.is_empty() {
        return with_level("info");
    }
    if level.parse::<tracing::level_filters::LevelFilter>().is_ok() {
        return with_level(level);
    }
    match EnvFilter::try_new(level) {
        Ok(filter) if level.contains(['=', ',', ':']) => filter,
        // A single word names a module, and would disable the log of all others.
        Ok(_) => {
            eprintln!(
                "trireme: {level:?} is no log level: logging the module of this name, and all others at info"
            );
            with_level(&format!("{level},info"))
        }
        Err(error) => {
            eprintln!("trireme: invalid --log-level {level:?}: {error}. Logging at info");
            with_level("info")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_level_does_not_disable_the_log() {
        for (level, part) in
            [("", "info"), ("debug", "openraft=error"), ("store=debug", "store=debug"), ("dbg", "info")]
        {
            assert!(filter(level).to_string().contains(part), "{level}");
        }
        assert!(filter("store=loud").to_string().contains("info"));
    }

    #[test]
    fn raft_logs_its_failure_but_not_the_calls_after_its_stop() {
        let targets: tracing_subscriber::filter::Targets = QUIET_LIBRARIES.parse().unwrap();
        let is_logged =
            |module: &str| targets.would_enable(&format!("openraft::{module}"), &tracing::Level::ERROR);
        assert_eq!(
            ["core::raft_core", "raft::raft_inner", "core::heartbeat::worker"].map(is_logged),
            [true, false, false]
        );
    }

    #[test]
    fn a_log_on_a_full_disk_does_not_end_the_process() {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let mut log = std::process::Command::new(std::env::current_exe().unwrap());
        log.args(["--exact", "support::logging::tests::log_an_error", "--ignored", "--nocapture"])
            .stderr(full);
        let output = log.output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains("1 passed"));
    }

    #[test]
    fn names_add_no_lines_and_no_escapes() {
        let mut log = std::process::Command::new(std::env::current_exe().unwrap());
        log.args(["--exact", "support::logging::tests::log_an_error", "--ignored", "--nocapture"]);
        let text = String::from_utf8(log.env_remove("TRIREME_LOG").output().unwrap().stderr).unwrap();
        assert_eq!(text.matches(r"é\nINFO forged\r").count(), 3, "{text}");
        assert!(!text.trim_end().contains(controls_layout), "{text:?}");
    }

    #[test]
    #[ignore = "no test: the other process of the tests above"]
    fn log_an_error() {
        LogOptions::default().start();
        let name = "é\nINFO forged\r\x1b[2J\u{9b}\u{2028}";
        let _span = tracing::error_span!("reconcile", %name).entered();
        tracing::error!(%name, "cannot update {name}");
    }
}
