//! `trireme admin export`: writes a cluster or a backup into an empty etcd, and its keys in the layout of kubeadm.

mod etcd;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use import::Exported;
use registry::storage::View;
use terminal::plural::counted;

use super::connect::Target;
use super::snapshot;
use etcd::Etcd;
use host::private_files;

/// Options of `trireme admin export`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Path or S3 URL of a backup or snapshot. Without it, the running cluster is exported.
    backup: Option<String>,
    /// Directory `pki` of a server. Required for a snapshot and for a running cluster.
    #[arg(long, value_name = "DIR", required_unless_present = "backup")]
    pki: Option<PathBuf>,
    /// File with private keys for the backup [default: backup.key of the data directory that the backup is in].
    #[arg(long, value_name = "FILE", requires = "backup")]
    key_file: Option<PathBuf>,
    /// Directory of kubeadm's certificates. It receives the cluster's keys, and has the client certificate for etcd.
    #[arg(long, value_name = "DIR", default_value = "/etc/kubernetes/pki")]
    cert_dir: PathBuf,
    /// URL of the empty etcd.
    #[arg(long, value_name = "URL", default_value = "https://127.0.0.1:2379")]
    etcd_server: https::Url,
    /// Write only the keys, which kubeadm needs before it can start etcd. Also prints the report.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the subcommand. Everything is read and checked before anything is written.
pub fn run(options: &Options) -> Result<()> {
    // A second thread: reading a snapshot blocks the first one while a download continues.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let etcd =
            (!options.keys_only).then(|| Etcd::new(&options.etcd_server, &options.cert_dir)).transpose()?;
        if let Some(etcd) = &etcd {
            etcd.require_empty().await?;
        }
        let (view, keys) = read(options).await?;
        let keys = pki::kubeadm_files(&keys).context("read the keys of the cluster")?;
        let exported = convert(&view)?;
        write_keys(&options.cert_dir, &keys)?;
        println!("The keys of the cluster are in {}.", options.cert_dir.display());
        if let Some(etcd) = &etcd {
            let written = etcd.put_all(&exported.rows).await;
            written.context(
                "etcd has only a part of the objects: start it with a new data directory, and export again",
            )?;
            println!("Exported {} to etcd.", counted(exported.rows.len(), "object", "objects"));
        }
        print_notes(&exported, &keys);
        Ok(())
    })
}

/// Returns the objects, and the files of the directory `pki`.
async fn read(options: &Options) -> Result<(View, BTreeMap<String, String>)> {
    let scratch = tempfile::tempdir().context("create a temporary directory")?;
    let source = match &options.backup {
        Some(backup) => backup.clone(),
        None => {
            let file = scratch.path().join("snapshot");
            snapshot::save_quietly(&file, &options.target).await?;
            file.display().to_string()
        }
    };
    let reader = ::backup::offline::open(&source, options.key_file.as_ref()).await?;
    let keys = match (&options.pki, &reader.header) {
        (Some(dir), _) => ::backup::read_keys(dir)?,
        (None, Some(header)) => {
            reader.require_unsealed().map(|()| header.pki.clone()).context(source.clone())?
        }
        (None, None) => {
            bail!("{source} is a snapshot without keys: set --pki to the directory `pki` of a server")
        }
    };
    let providers = reader.header.as_ref().and_then(|header| header.encryption_provider_config.as_ref());
    let vault = ::backup::offline::open_vault(&keys, providers)?;
    let objects = ::backup::offline::read_snapshot(reader, &source, store::files::offline::read).await?;
    Ok((View::from_snapshot(objects, vault).await, keys))
}

fn convert(view: &View) -> Result<Exported> {
    let mut objects = Vec::new();
    for object in view.range("/", None).filter(|object| import::is_object_key(&object.key)) {
        let value = object.parse_value().context(
            "an object cannot be read, and nothing was written. Check --pki. With --encryption-provider-config, export \
             a backup of `trireme admin snapshot save`, which contains that file",
        )?;
        objects.push((object.key.to_string(), value));
    }
    Ok(import::export(objects, jiff::Timestamp::now()))
}

/// Writes the keys, unless the directory has other ones.
fn write_keys(dir: &Path, keys: &BTreeMap<String, String>) -> Result<()> {
    for (name, text) in keys {
        let path = dir.join(name);
        if path.exists()
            && std::fs::read(&path).with_context(|| format!("read {}", path.display()))? != text.as_bytes()
        {
            bail!(
                "{} has another key or certificate than the cluster: move {} away",
                path.display(),
                dir.display()
            );
        }
    }
    if !dir.exists() {
        private_files::create_dir(dir)?;
    }
    keys.iter().try_for_each(|(name, text)| private_files::write(&dir.join(name), text.as_bytes()))
}

fn print_notes(exported: &Exported, keys: &BTreeMap<String, String>) {
    print!("{}", exported.report);
    println!(
        "\nEvery cluster needs a network plugin, and metrics-server for autoscalers. kubeadm installs kube-proxy and CoreDNS.\n\
         The history of `trireme undo` and the logs are not exported. Secrets in etcd are not encrypted."
    );
    for bundle in keys.keys().filter(|name| name.ends_with("-bundle.crt")) {
        println!(
            "The cluster trusts several CAs. Give kube-apiserver {bundle} to accept the clients of all of them."
        );
    }
    let ranges =
        [("service-cidr", &exported.networks.services), ("pod-network-cidr", &exported.networks.pods)];
    let flags = ranges.into_iter().filter(|(_, ranges)| !ranges.is_empty()).map(|(name, ranges)| {
        format!(" --{name} {}", Vec::from_iter(ranges.iter().map(ToString::to_string)).join(","))
    });
    println!("Give kubeadm these ranges:{}", flags.collect::<String>());
}
