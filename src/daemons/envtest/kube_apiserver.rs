//! The program `kube-apiserver`: a standalone server in the data directory of the program `etcd`.

use anyhow::{Context, Result, bail};
use tokio_util::sync::CancellationToken;

use super::flags::Flags;
use super::mode::{Mode, VARIABLE};
use super::{etcd, translate};
use crate::daemons::server;
use crate::support::logging::LogOptions;
use crate::support::release::RELEASE;

const HELP: &str = "Trireme in the place of kube-apiserver, for envtest.

It takes the options of kube-apiserver. One that it cannot honour is an error. The variable TRIREME_ENVTEST adds:

  gc            garbage collection and deletion of namespaces
  controllers   all controllers, and the scheduler
  nodes[=N]     also N simulated nodes, on which pods become Running [default: 1]";

pub(super) fn run() -> Result<()> {
    let mut flags = Flags::from_command_line()?;
    if flags.print_information(HELP, &format!("Kubernetes {}", api::kubernetes_version(RELEASE))) {
        return Ok(());
    }
    let is_json = match flags.take("logging-format").as_deref() {
        None | Some("text") => false,
        Some("json") => true,
        Some(other) => bail!("invalid --logging-format={other}: must be text or json"),
    };
    LogOptions::from_verbosity(flags.take_parsed("v")?.unwrap_or(0), is_json).start();
    let mode: Mode = std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy().parse()?;
    let url = flags.take("etcd-servers");
    let translated = translate::translate(flags, &mode)?;
    let storage = etcd::storage_of(&url.context("--etcd-servers is required")?)?;
    if !storage.uses_fsync {
        store::disable_fsync();
    }
    let mut settings = translated.into_settings(&storage.data_dir.join("trireme"))?;
    settings.quota_backend_bytes = storage.quota_bytes;
    server::run(&settings, &CancellationToken::new(), &|| {
        bail!("a server of envtest takes no part in drills")
    })
    .map(drop)
}
