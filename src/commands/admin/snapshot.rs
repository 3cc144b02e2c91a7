//! `trireme admin snapshot`: backups of the cluster, and snapshots of its data without the keys.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use base::atomic_file::{Durability, FileMode, StagedFile};
use futures::AsyncReadExt;
use store::files::offline::{self, ImportedObject, SnapshotSummary};

use super::backup;
use super::connect::Target;
use super::machine::Machines;
use super::new_cluster::{Keys, NewCluster, now_ms};
use crate::daemons::machines::key::Key;
use crate::support::config;
use terminal::output::OutputFormat;
use terminal::requests::{api_error, request};

const WITHOUT_KEY_FILE: &str = "If that file is lost, set --pki to a server's directory `pki`. If that is lost, too, \
    --new-keys restores all objects but Secrets";

#[derive(clap::Subcommand, Debug)]
pub enum Action {
    /// Back up a running cluster now: the leader saves a backup, with the cluster's keys, in its --backup-target. With
    /// FILE, save only the data, to a file on this machine.
    Save {
        /// Path of the snapshot to create. Only the owner can read it. Secrets in it are encrypted, and it does not
        /// contain the keys.
        file: Option<PathBuf>,
        #[command(flatten)]
        target: Target,
    },
    /// List the backups of a running cluster, or those in a directory or bucket.
    #[command(visible_alias = "get")]
    List {
        /// Directory or s3://BUCKET/PREFIX. Needs no running cluster.
        location: Option<String>,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t)]
        output: OutputFormat,
        #[command(flatten)]
        target: Target,
    },
    /// Verify the integrity of a backup or snapshot.
    Verify {
        /// Path or S3 URL.
        backup: String,
        /// File with private keys for the backup [default: backup.key of the data directory that the backup is in].
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Restore this machine from a backup: its configuration, and on the first server the cluster.
    Restore(RestoreOptions),
    /// Create a key pair for encrypted backups. Prints the public key.
    CreateKey {
        /// Path of the private key to create.
        file: PathBuf,
    },
}

#[derive(clap::Args, Debug)]
pub struct RestoreOptions {
    /// Path or S3 URL of a backup or snapshot. For a directory or s3://BUCKET/PREFIX, its newest backup is used.
    backup: String,
    /// File with private keys for the backup [default: backup.key of the data directory that the backup is in].
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// The restored server (https://HOST:PORT), on each machine but the first. Without it, this machine creates the cluster.
    #[arg(long, value_name = "URL", conflicts_with = "data_dir")]
    join: Option<String>,
    /// Name of the server or node that this machine replaces [default: the host name].
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    machine: Option<String>,
    /// Restore only the data, into this directory. The server gets neither the files nor the settings of the old cluster.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    keys: Keys,
}

/// Runs the subcommand.
pub fn run(action: &Action) -> Result<()> {
    // A second thread: reading a snapshot blocks the first one while a download continues.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    match action {
        Action::Save { file: None, target } => runtime.block_on(backup::request(target)),
        Action::Save { file: Some(file), target } => runtime.block_on(save(file, target)),
        Action::List { location, output, target } => {
            runtime.block_on(backup::list(location.as_deref(), target, *output))
        }
        Action::Verify { backup, key_file } => runtime.block_on(verify(backup, key_file.as_ref())),
        Action::Restore(options) => runtime.block_on(restore(options)),
        Action::CreateKey { file } => backup::create_key(file),
    }
}

async fn verify(backup: &str, key_file: Option<&PathBuf>) -> Result<()> {
    let reader = ::backup::offline::open(backup, key_file).await?;
    let ca = ca_hash(&reader)?;
    let unsealed = reader.require_unsealed();
    let summary = ::backup::offline::read_snapshot(reader, backup, offline::verify).await?;
    unsealed
        .with_context(|| format!("the objects in {backup} are intact, but a restore would lack the keys"))?;
    println!("{backup} is valid.");
    print_summary(&summary);
    println!("  keys      {}", if ca.is_some() { "included" } else { "not included" });
    print_ca(ca.as_deref());
    Ok(())
}

/// Returns the hash of the CA in a backup, as join tokens contain it; `None` for a snapshot without keys.
fn ca_hash(reader: &::backup::Reader) -> Result<Option<String>> {
    let Some(header) = &reader.header else { return Ok(None) };
    let pem = header.pki.get("ca.crt").context("the backup has no ca.crt")?;
    Ok(Some(hex::encode(pki::ca_hash(pem).context("ca.crt of the backup")?)))
}

fn print_ca(hash: Option<&str>) {
    if let Some(hash) = hash {
        println!("  CA        sha256:{hash}");
    }
}

async fn save(file: &Path, target: &Target) -> Result<()> {
    let summary = save_quietly(file, target).await?;
    println!("Saved to {}.", file.display());
    print_summary(&summary);
    Ok(())
}

pub(super) async fn save_quietly(file: &Path, target: &Target) -> Result<SnapshotSummary> {
    if file.exists() {
        bail!("{} already exists: specify another file", file.display());
    }
    let partial = file.with_added_extension("partial");
    let staged = StagedFile::with_temporary_path(file, &partial, FileMode::Private)
        .with_context(|| format!("create {}", partial.display()))?;
    let summary = download(&staged, target).await?;
    staged.commit(Durability::Durable).with_context(|| format!("write {}", file.display()))?;
    Ok(summary)
}

/// Downloads the snapshot to a file and verifies it.
async fn download(staged: &StagedFile, target: &Target) -> Result<SnapshotSummary> {
    let client = target.client()?;
    let mut stream =
        client.request_stream(request("GET", "/trireme/v1/snapshot", None)?).await.map_err(api_error)?;
    let path = staged.temporary_path();
    let mut file = staged.file();
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = stream.read(&mut buffer).await.context("snapshot download interrupted: try again")?;
        if read == 0 {
            break;
        }
        file.write_all(&buffer[..read]).with_context(|| format!("write {}", path.display()))?;
    }
    // Incomplete or corrupted downloads are not accepted as snapshots.
    offline::verify(path).context("snapshot download incomplete: try again")
}

fn print_summary(summary: &SnapshotSummary) {
    println!("  revision  {} (history from {})", summary.revision, summary.oldest);
    println!("  objects   {} ({} bytes)", summary.objects, summary.bytes);
    println!("  members   {}", summary.voters.iter().map(u64::to_string).collect::<Vec<_>>().join(", "));
}

async fn restore(options: &RestoreOptions) -> Result<()> {
    let backup = &backup::newest(&options.backup).await?;
    let Some(data_dir) = &options.data_dir else { return restore_machine(backup, options).await };
    let mut option = String::new();
    if let Some(text) = restore_data(backup, data_dir, options).await? {
        let path = data_dir.join("encryption-provider-config.yaml");
        host::private_files::write(&path, text.as_bytes())?;
        option = format!(" --encryption-provider-config {}", path.display());
    }
    println!(
        "\nThe revision was increased, so that watches of clients of the old cluster list again.\nStart the server with: \
         trireme server --data-dir {}{option}\nIn a local cluster, run `trireme local up` instead.\nIt takes over no settings of the old \
         servers, such as backupTarget: give it those that it needs.\nOther servers join it with empty data \
         directories.\nWhen the nodes are ready, `trireme volume restore --all` restores the volumes that were deleted or lost since.",
        data_dir.display()
    );
    Ok(())
}

async fn restore_machine(backup: &str, options: &RestoreOptions) -> Result<()> {
    let join = options.join.as_deref();
    config::check_join(options.join.as_slice(), None, "server")?;
    let name = options.machine.clone().map_or_else(config::host_name, Ok)?;
    let reader = ::backup::offline::open(backup, options.key_file.as_ref()).await?;
    reader
        .require_unsealed()
        .map_err(|error| anyhow!("{error}. {WITHOUT_KEY_FILE}. Both need --data-dir"))?;
    let header = reader
        .header
        .clone()
        .context("a snapshot has neither keys nor configuration: set --data-dir and --pki")?;
    let machines =
        Machines::read(header, &::backup::offline::read_snapshot(reader, backup, offline::read).await?)?;
    let machine = machines.plan(&name, join)?;
    if let Some(url) = join {
        machines.join(&machine, url).await?;
    } else {
        let data_dir = machine.data_dir.as_ref().expect("only a server needs no --join");
        // The store comes last, so that the command can be repeated after a failure.
        machine.write()?;
        machines.pass_on_settings(&name, data_dir)?;
        restore_data(backup, data_dir, options).await?;
    }
    println!("\nStart this machine with: {}", machine.start_command());
    let others = machines.names(&name);
    if join.is_none() && !others.is_empty() {
        println!(
            "Then repeat this command with --join https://THIS-SERVER:6443 on the other lost machines: {others}"
        );
    }
    if join.is_none() {
        println!(
            "If nodes were lost, delete their Nodes. `trireme volume restore --all` then restores their volumes."
        );
    }
    Ok(())
}

/// Creates the store and the keys. Returns the backup's `--encryption-provider-config`.
async fn restore_data(backup: &str, data_dir: &Path, options: &RestoreOptions) -> Result<Option<String>> {
    let keys = &options.keys;
    let reader = ::backup::offline::open(backup, options.key_file.as_ref()).await?;
    let ca = ca_hash(&reader)?;
    let is_sealed = reader.require_unsealed().is_err();
    let has_lost_keys = is_sealed && keys.are_all_new();
    let encryption_config =
        reader.header.as_ref().and_then(|header| header.encryption_provider_config.clone());
    let new = match &reader.header {
        Some(header) if keys.is_default() => {
            reader.require_unsealed().map_err(|error| anyhow!("{error}. {WITHOUT_KEY_FILE}"))?;
            NewCluster::with_keys(data_dir, &header.pki)?
        }
        _ => NewCluster::prepare(data_dir, keys)?,
    };
    if let Some(text) = reader.header.as_ref().and_then(|header| header.machines_key.as_ref()) {
        Key::from_text(text).and_then(|key| key.write(data_dir)).inspect_err(|_| new.remove_keys())?;
    }
    let store = new.store();
    let id = new.id;
    let restore = move |path: &Path| match has_lost_keys {
        true => restore_unencrypted(path, &store, id),
        false => offline::restore(path, &store, id, now_ms()),
    };
    let summary =
        ::backup::offline::read_snapshot(reader, backup, restore).await.inspect_err(|_| new.remove_keys())?;
    new.finish()?;
    println!("Restored to {}.", data_dir.display());
    print_summary(&summary);
    if keys.is_default() {
        print_ca(ca.as_deref());
    }
    if has_lost_keys {
        println!(
            "\nSecrets and other encrypted objects were left out. Create them again, and let the nodes join again."
        );
    } else if ca.is_none() || is_sealed {
        println!(
            "\nDecrypting Secrets requires the encryption keys of the old cluster (encryption-keys.json in its directory \
             pki, or its KMS plugin)."
        );
    }
    Ok(encryption_config)
}

/// Restores all but the encrypted objects and their keyring. With those, the cluster could neither delete nor create a Secret.
fn restore_unencrypted(
    file: &Path,
    into: &Path,
    id: store::MemberId,
) -> Result<SnapshotSummary, store::OpenError> {
    let view = offline::read(file)?;
    let is_readable = |object: &store::Object| {
        !registry::encryption::is_sealed(object) && &*object.key != registry::encryption::KEYRING
    };
    let objects = view.range("", None).filter(|object| is_readable(object)).map(|object| {
        let mut value = object.value.bytes().to_vec();
        // The store inserts the revision again.
        let revision =
            object.splice.map_or(0..0, |digits| digits.at as usize..(digits.at + digits.len.get()) as usize);
        value.drain(revision);
        let [labels, fields] = [&object.labels, &object.fields]
            .map(|pairs| pairs.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
        let ttl = object.expires_ms.map(|at| Duration::from_millis(at.get().saturating_sub(view.clock_ms())));
        let splice_at = object.splice.map(|digits| digits.at);
        let put =
            store::Put { key: object.key.to_string(), value: value.into(), splice_at, labels, fields, ttl };
        ImportedObject { put, revision: object.revision, create_revision: object.create_revision }
    });
    offline::import(objects, view.revision(), view.clock_ms(), into, id, now_ms())
}
