//! `trireme admin import`: makes a server's data directory from the database and the keys of a cluster of kubeadm or k3s.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use import::{Imported, OldKeys};
use pki::ImportedKeys;
use terminal::plural::counted;

use super::new_cluster::{NewCluster, now_ms};

/// Options of `trireme admin import`.
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Database of the old cluster: a snapshot of `etcdctl snapshot save`, the file `member/snap/db` of a stopped etcd
    /// member, or the file `state.db` of a stopped k3s server, with `state.db-wal` beside it if that exists.
    file: PathBuf,
    /// Directory with the keys of the old cluster: `/etc/kubernetes/pki`, or `/var/lib/rancher/k3s/server/tls`.
    #[arg(long, value_name = "DIR")]
    pki: PathBuf,
    /// Data directory for the new server.
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// File of the same option of the old API server. Required if it encrypted Secrets. k3s:
    /// `/var/lib/rancher/k3s/server/cred/encryption-config.json`.
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,
}

/// Runs the subcommand.
pub fn run(options: &Options) -> Result<()> {
    let keys = ImportedKeys::read(&options.pki).with_context(|| {
        format!(
            "read the keys of the old cluster in {}: --pki requires all files of /etc/kubernetes/pki (kubeadm) or \
             /var/lib/rancher/k3s/server/tls (k3s), with the private keys of the CAs",
            options.pki.display()
        )
    })?;
    let old_keys = options.encryption_provider_config.as_deref().map(OldKeys::read).transpose()?;
    let unusable = || format!("{} cannot be imported", options.file.display());
    let rows = import::read(&options.file).with_context(unusable)?;
    // kubeadm runs the controllers in a container without a time zone, and k3s runs them on the machine.
    let zone = if keys.is_k3s { registry::admission::machine_time_zone() } else { "UTC".to_owned() };
    let imported = import::convert(rows, &old_keys.unwrap_or_default(), &zone, jiff::Timestamp::now());
    let imported = imported.with_context(unusable)?;
    let notes = notes(&imported, &keys.without_key, &options.data_dir);
    let new = NewCluster::with_imported_keys(&options.data_dir, keys)?;
    let written = import::write(imported, &new.pki(), &new.store(), new.id, now_ms());
    let count = written.inspect_err(|_| new.remove_keys())?;
    new.finish()?;
    println!("Imported {} to {}.{notes}", counted(count, "object", "objects"), options.data_dir.display());
    Ok(())
}

/// Returns warnings, the report of the import, and the next steps.
fn notes(imported: &Imported, without_key: &[String], data_dir: &Path) -> String {
    let mut notes = String::new();
    if !imported.verified {
        notes += "\nThe database has no checksum. Snapshots of `etcdctl snapshot save` have one.";
    }
    for certificate in without_key {
        notes += &format!(
            "\nWarning: the CA {certificate} has no private key. Certificates that it issued are not accepted."
        );
    }
    notes += &format!(
        "\nCronJobs without timeZone run in the time zone {}. If the old controllers had another one, annotate the namespace \
         kube-system with {}=ZONE in the old cluster, and import it again.",
        imported.cron_time_zone,
        api::annotations::CRON_TIME_ZONE
    );
    let (ranges, sizes) = imported.networks.flags();
    notes += &format!(
        "\n{}\nStart the server with: trireme server --data-dir {}{ranges}{sizes}\nOther servers join it with empty data \
         directories.",
        imported.report,
        data_dir.display()
    );
    if !ranges.is_empty() {
        notes += &format!("\nSet the ranges of Services and pods for all servers and agents:{ranges}");
    }
    notes
}
