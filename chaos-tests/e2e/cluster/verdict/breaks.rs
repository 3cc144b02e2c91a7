//! Draws one break of an application or a cluster, and makes it.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde_json::Value;

use super::api::{Api, Refusal, has_ended, items, name, text, title};
use super::applications::{Application, Profile, objects_in};
use super::fields::{self, Change, Field};
use super::lab::{self, Lab, NODES, SERVERS};

/// Limit of draws for one break. The API refuses most changes.
const DRAWS: usize = 500;
const LARGEST_DISK_BYTES: u64 = 4 << 30;

#[derive(Default)]
pub struct Break {
    pub description: String,
    /// Names of the broken object. A problem names it if it has all words of one of them; `kind:KIND` stands for a problem of that kind.
    pub names: Vec<String>,
    /// No object shows it, so a periodic check has to find it.
    pub is_on_disk: bool,
    stopped: Option<OwnedFd>,
    /// A deleted file that fills a disk while it is open.
    filler: Option<File>,
}

impl Break {
    fn new(description: String, names: Vec<String>) -> Break {
        let mut made = Break::default();
        (made.description, made.names) = (description, names);
        made
    }

    fn on_disk(description: String, names: &[&str]) -> Break {
        let mut made = Break::new(description, names.iter().map(|name| (*name).to_owned()).collect());
        made.is_on_disk = true;
        made
    }
}

/// Lets the cluster stop in good order.
impl Drop for Break {
    fn drop(&mut self) {
        if let Some(process) = &self.stopped {
            // It may have been killed meanwhile.
            let _ = pidfd_send_signal(process, Signal::CONT);
        }
    }
}

pub fn of_application(lab: &Lab, application: &Application, random: &mut StdRng) -> Result<Break> {
    let namespace = &application.namespace;
    let derived = application.derived_objects(lab)?;
    let names = |object: &Value| application.names_of(object);
    match (random.random_range(0..100), application.profile) {
        (0..25, Profile::Database) => {
            let volume = derived.iter().find(|object| object["kind"] == "PersistentVolume");
            spoil_volume(lab, volume.context("the database has no volume")?, random)
        }
        (25..32, Profile::Site | Profile::Route | Profile::Database) => {
            stop_container(&derived, names, random)
        }
        (32..48, _) => delete(lab, namespace, &application.objects, names, random),
        (48..55, _) => delete(lab, namespace, &derived, names, random),
        (55..62, _) => spoil(lab, namespace, &fields_of(&derived, is_free_of_images), names, random),
        _ => spoil(lab, namespace, &fields_of(&application.objects, |_| true), names, random),
    }
}

/// There are few such seeds, so they take turns: any twenty consecutive ones have all types of breaks.
pub fn of_cluster(lab: &Lab, turn: u64, random: &mut StdRng) -> Result<Break> {
    let mut objects = objects_in(lab, "kube-system")?;
    for kind in ["GatewayClass", "IngressClass", "Node"] {
        objects.extend(lab.api.list(kind, "")?);
    }
    let names = |object: &Value| match name(object) {
        "trireme" => vec![title(object).replace('/', " ")],
        proxy if proxy.starts_with("trireme-ingress") => vec![proxy.to_owned(), "trireme-ingress".to_owned()],
        other => vec![other.to_owned()],
    };
    let hosts = [SERVERS.as_slice(), &NODES].concat();
    let host = *hosts.choose(random).expect("a host");
    match turn * 3 % 20 {
        0..5 => stop(lab.cluster().pid(host), host, vec![host.to_owned()], random),
        5 => {
            let names = vec!["kind:address".to_owned(), format!("127.0.0.1 {}", lab.cluster().port)];
            stop(lab.cluster().pid("balancer"), "the balancer of the API", names, random)
        }
        6 => stop_container(&objects, names, random),
        7..10 => fill(&lab.cluster().host_dir(host), &[host]),
        10 => fill(&lab.backup_disk(), &["backup-target", "kind:backup"]),
        11..13 => spoil_backups(lab, random),
        13..15 => spoil_manifest(lab, random),
        15..18 => delete(lab, "kube-system", &objects, names, random),
        _ => spoil(lab, "kube-system", &fields_of(&objects, is_free_of_images), names, random),
    }
}

fn delete(
    lab: &Lab,
    namespace: &str,
    objects: &[Value],
    names: impl Fn(&Value) -> Vec<String>,
    random: &mut StdRng,
) -> Result<Break> {
    let object = delete_one(&lab.api, namespace, objects, random)?;
    Ok(Break::new(format!("delete {}", title(object)), names(object)))
}

#[derive(Debug, thiserror::Error)]
#[error("the API has refused all changes")]
pub struct AllRefused;

/// Draws objects until the API accepts the deletion of one.
pub fn delete_one<'o>(
    api: &Api,
    namespace: &str,
    objects: &'o [Value],
    random: &mut StdRng,
) -> Result<&'o Value> {
    for _ in 0..DRAWS {
        let object = objects.choose(random).context("no objects")?;
        if refusal(api.delete(namespace, object))?.is_ok() {
            return Ok(object);
        }
    }
    bail!(AllRefused)
}

/// Returns the fields that a user can write, if `is_wanted` accepts their pointers.
pub fn fields_of(objects: &[Value], is_wanted: fn(&str) -> bool) -> Vec<(&Value, Field)> {
    let is_writable = |pointer: &str| match pointer.split('/').collect::<Vec<_>>()[1..] {
        ["metadata", "labels" | "annotations", ..] => true,
        ["apiVersion" | "kind" | "metadata" | "status", ..] => false,
        _ => true,
    };
    let all =
        objects.iter().flat_map(|object| fields::all(object).into_iter().map(move |field| (object, field)));
    all.filter(|(_, field)| is_writable(&field.pointer()) && is_wanted(&field.pointer())).collect()
}

/// With another image for a proxy, nodes would ask a public registry.
pub fn is_free_of_images(pointer: &str) -> bool {
    !pointer.contains("/image")
}

fn spoil(
    lab: &Lab,
    namespace: &str,
    fields: &[(&Value, Field)],
    names: impl Fn(&Value) -> Vec<String>,
    random: &mut StdRng,
) -> Result<Break> {
    let (object, change) = change_one(&lab.api, namespace, random, |random| {
        let (object, field) = fields.choose(random)?;
        Some((*object, field.spoil(object, random)))
    })?;
    Ok(Break::new(format!("{}: {change}", title(object)), names(object)))
}

/// Draws changes until the API accepts one that has an effect.
pub fn change_one<'o>(
    api: &Api,
    namespace: &str,
    random: &mut StdRng,
    draw: impl Fn(&mut StdRng) -> Option<(&'o Value, Change)>,
) -> Result<(&'o Value, Change)> {
    for _ in 0..DRAWS {
        let Some((object, mut change)) = draw(random) else { continue };
        let mut result = update(api, namespace, object, &change)?;
        if let Some(other) =
            result.as_ref().err().and_then(|no| change.with_listed_value(&no.message, random))
        {
            result = update(api, namespace, object, &other)?;
            change = other;
        }
        if matches!(result, Ok(true)) {
            return Ok((object, change));
        }
    }
    bail!(AllRefused)
}

/// Changes the stored object. Returns whether the field differs afterwards: a default may have replaced it.
fn update(api: &Api, namespace: &str, object: &Value, change: &Change) -> Result<Result<bool, Refusal>> {
    loop {
        let before = match refusal(api.get(text(&object["kind"]), namespace, name(object)))? {
            Ok(before) => before,
            Err(refusal) => return Ok(Err(refusal)),
        };
        let mut changed = before.clone();
        if change.apply(&mut changed).is_none() || changed["metadata"].is_null() {
            return Ok(Ok(false));
        }
        let pointer = change.pointer();
        match refusal(api.replace(namespace, &changed))? {
            Err(Refusal { status: 409, message }) if message.contains("has been modified") => {}
            result => return Ok(result.map(|after| after.pointer(&pointer) != before.pointer(&pointer))),
        }
    }
}

/// Separates the refusal of a request from its failure.
pub fn refusal(response: Result<Value>) -> Result<Result<Value, Refusal>> {
    match response.map_err(anyhow::Error::downcast::<Refusal>) {
        Ok(value) => Ok(Ok(value)),
        Err(Ok(refusal)) if refusal.status < 500 => Ok(Err(refusal)),
        Err(Ok(failure)) => Err(failure.into()),
        Err(Err(failure)) => Err(failure),
    }
}

fn stop_container(
    objects: &[Value],
    names: impl Fn(&Value) -> Vec<String>,
    random: &mut StdRng,
) -> Result<Break> {
    let pods: Vec<&Value> = objects.iter().filter(|pod| pod["kind"] == "Pod" && !has_ended(pod)).collect();
    let pod = pods.choose(random).context("no pod runs")?;
    let container = items(&pod["status"]["containerStatuses"]).first().context("the pod has no container")?;
    let (_, id) = text(&container["containerID"]).split_once("://").context("the container has no ID")?;
    let is_first_process = |pid: &i32| {
        let read = |file| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        read("cgroup").contains(id)
            && read("status").lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
    };
    let mut pids =
        std::fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let pid = pids.find(is_first_process).context("the container has no process")?;
    stop(pid, &format!("the process of {}", title(pod)), names(pod), random)
}

fn stop(pid: i32, what: &str, names: Vec<String>, random: &mut StdRng) -> Result<Break> {
    let (signal, verb) = if random.random() { (Signal::KILL, "kill") } else { (Signal::STOP, "suspend") };
    let process = pidfd_open(Pid::from_raw(pid).context("no process ID")?, PidfdFlags::empty())?;
    pidfd_send_signal(&process, signal)?;
    let mut made = Break::new(format!("{verb} {what}"), names);
    made.stopped = Some(process);
    Ok(made)
}

fn fill(disk: &Path, names: &[&str]) -> Result<Break> {
    let sizes = rustix::fs::statvfs(disk)?;
    let is_mounted = disk.metadata()?.dev() != disk.join("..").metadata()?.dev();
    ensure!(
        is_mounted && sizes.f_blocks * sizes.f_frsize <= LARGEST_DISK_BYTES,
        "{disk:?} is no disk of the test"
    );
    let filler = tempfile::tempfile_in(disk)?;
    let (mut length, mut step) = (0, 64 << 20);
    while step >= sizes.f_frsize {
        match fallocate(&filler, FallocateFlags::empty(), length, step) {
            Ok(()) => length += step,
            Err(rustix::io::Errno::NOSPC) => step /= 2,
            Err(error) => return Err(error.into()),
        }
    }
    let mut made = Break::on_disk(format!("fill the disk of {}", names[0]), names);
    made.filler = Some(filler);
    Ok(made)
}

/// Spoils the directory of a volume, or a file of its backups.
fn spoil_volume(lab: &Lab, volume: &Value, random: &mut StdRng) -> Result<Break> {
    let names = [name(volume), text(&volume["spec"]["claimRef"]["name"])];
    let path = if random.random() {
        PathBuf::from(text(&volume["spec"]["local"]["path"]))
    } else {
        let mut stored = files_below(&lab.backup_target())?;
        stored.retain(|file| file.iter().any(|part| part == name(volume)));
        stored.choose(random).context("the volume has no backup")?.clone()
    };
    Ok(Break::on_disk(spoil_path(&path, random)?, &names))
}

/// Spoils the backup target, or one of its entries.
fn spoil_backups(lab: &Lab, random: &mut StdRng) -> Result<Break> {
    let mut paths = entries(&lab.backup_target())?;
    paths.push(lab.backup_target());
    let path = paths.choose(random).expect("the target");
    Ok(Break::on_disk(spoil_path(path, random)?, &["backup-target", "kind:backup", "kind:volume-backup"]))
}

fn spoil_manifest(lab: &Lab, random: &mut StdRng) -> Result<Break> {
    let (file, mut manifest) = (lab.manifest_file(), lab::manifest());
    if random.random_ratio(1, 3) {
        return Ok(Break::on_disk(spoil_path(&file, random)?, &["managed.yaml"]));
    }
    let change = fields::all(&manifest).choose(random).expect("a field").spoil(&manifest, random);
    change.apply(&mut manifest).context("the manifest lacks its own field")?;
    std::fs::write(file, format!("{manifest:#}\n"))?;
    Ok(Break::on_disk(format!("managed.yaml: {change}"), &["managed.yaml"]))
}

/// Deletes, renames or damages a file or directory of the test, and describes that.
fn spoil_path(path: &Path, random: &mut StdRng) -> Result<String> {
    ensure!(path.starts_with(std::env::temp_dir()), "{path:?} is no file of the test");
    let (verb, result) = match (path.is_dir(), random.random_range(0..3)) {
        (true, 0) => ("delete", std::fs::remove_dir_all(path)),
        (true, 1) => ("rename", std::fs::rename(path, path.with_extension("old"))),
        (true, _) => {
            ("put a file in place of", std::fs::remove_dir_all(path).and_then(|()| std::fs::write(path, "")))
        }
        (false, 0) => ("delete", std::fs::remove_file(path)),
        (false, choice) => {
            let mut bytes = std::fs::read(path)?;
            let middle = bytes.len() / 2;
            if choice == 1 {
                ("truncate", std::fs::write(path, &bytes[..middle]))
            } else {
                *bytes.get_mut(middle).context("an empty file")? ^= 0xff;
                ("invert a byte of", std::fs::write(path, bytes))
            }
        }
    };
    result.with_context(|| format!("cannot {verb} {path:?}"))?;
    Ok(format!("{verb} {}", path.display()))
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

fn files_below(dir: &Path) -> Result<Vec<PathBuf>> {
    let below = |path: PathBuf| if path.is_dir() { files_below(&path) } else { Ok(vec![path]) };
    Ok(entries(dir)?.into_iter().map(below).collect::<Result<Vec<_>>>()?.concat())
}
