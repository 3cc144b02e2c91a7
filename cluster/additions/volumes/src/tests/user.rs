//! A user with one pod and its claims, who runs commands and has the judge check their results.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};

use super::judge::{self, Backup, Breach, Expected, Judge, check};
use super::machines::{directory_of, files_below, text, volume_of};
use super::world::{Saved, World};
use crate::backups;
use crate::testing::object;

/// The claim with backups, and the one without.
pub const DATA: &str = "data";
pub const CACHE: &str = "cache";

pub struct User {
    pub world: World,
    pub judge: Judge,
    pub random: StdRng,
    pub namespace: String,
    /// The write that the last restore has replaced.
    pub replaced: Option<u64>,
    /// The names of all directories that restores have replaced.
    pub replaced_directories: Vec<String>,
    /// The last backup of the servers, and the node of the data at that time.
    pub saved: Option<(Saved, String)>,
    pub is_mounted: bool,
    /// Something has happened after which the servers may be in doubt, and refuse.
    pub has_doubts: bool,
    pub were_servers_restored: bool,
    /// Restored servers write to the target only from their first backup on.
    pub owns_target: bool,
    /// The claim was created from the directory of a deleted one, whose backups it gets only by their IDs.
    pub is_copy_of_directory: bool,
    /// The claim has returned to a kept directory, and has had no backup since. It may get earlier ones only by their IDs.
    pub has_returned: bool,
    /// The servers whose last backup has failed.
    pub failing: BTreeSet<String>,
}

/// Returns the name by which users select a directory. That of a kept one ends with it.
fn name_of(directory: &Path) -> String {
    let name = directory.file_name().unwrap().to_str().unwrap();
    name[name.find("pvc-").or(name.find("copy-")).unwrap_or(0)..].to_owned()
}

impl User {
    pub fn directory(&self, claim: &str) -> Option<PathBuf> {
        directory_of(&self.world.api, &self.namespace, claim)
    }

    pub fn volume(&self) -> Value {
        volume_of(&self.world.api, &self.namespace, DATA).unwrap_or_default()
    }

    /// Returns the node of the data, unless it is lost.
    pub fn node(&self) -> Option<String> {
        self.world.machines.lock().node_of(&self.directory(DATA)?)
    }

    /// Returns the write that a new pod would find.
    pub fn visible(&self, claim: &str) -> Option<u64> {
        judge::read(&self.directory(claim).filter(|path| self.world.machines.lock().is_usable(path))?)
    }

    /// Returns whether a pod could start on the newest data of a claim. Otherwise, the user repairs the claim first.
    pub fn is_in_order(&self, claim: &str) -> bool {
        self.visible(claim).is_some_and(|write| Some(&write) == self.judge.history(claim).last())
    }

    /// Returns whether nothing excuses a failure.
    fn is_calm(&self) -> bool {
        !self.has_doubts && !self.world.machines.lock().are_disks_full
    }

    /// Returns the files of the running servers' targets, also those on a disk that is not mounted.
    pub fn targets(&self) -> Vec<PathBuf> {
        let disks = ["disk", "away"].map(|disk| self.world.root.path().join(disk));
        let targets = disks.iter().flat_map(|disk| self.world.servers.keys().map(|name| disk.join(name)));
        targets.flat_map(|target| files_below(&target)).collect()
    }

    /// Returns those, and the files of all nodes that answer.
    fn everything(&self) -> Vec<PathBuf> {
        let nodes = self.world.machines.lock().reachable();
        let files = nodes.iter().flat_map(|node| files_below(&self.world.root.path().join(node)));
        files.chain(self.targets()).collect()
    }

    /// Returns those without the data that a restore has replaced, which is never the default.
    fn defaults(&self) -> Vec<PathBuf> {
        let is_replaced = |file: &Path| self.replaced_directories.contains(&name_of(file.parent().unwrap()));
        let mut files = self.everything();
        files.retain(|file| !file.ends_with(judge::ROWS) || !is_replaced(file));
        files
    }

    pub fn write(&mut self, claim: &'static str) {
        let (directory, number) = (self.directory(claim).unwrap(), self.world.next_number());
        // Later backups share this file with earlier ones.
        std::fs::write(directory.join("constant"), "the same in all backups").unwrap();
        self.judge.write(claim, &directory, number);
        println!("{claim} gets write {number}");
    }

    pub fn path(&self, object: &str) -> String {
        format!("/api/v1/namespaces/{}/{object}", self.namespace)
    }

    pub async fn send(&self, method: &str, object: &str, body: Value) {
        let request = http::Request::builder().method(method).uri(self.path(object));
        let request = request.header("content-type", "application/json").body(body.to_string().into_bytes());
        match self.world.api.client().request_text(request.unwrap()).await {
            Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
            other => drop(other.unwrap()),
        }
    }

    /// Creates the pod unless it exists, as a StatefulSet does.
    pub async fn create_pod(&self, claims: &[&str]) {
        let volume = |claim: &&str| json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}});
        let spec = json!({"containers": [{"name": "db", "image": "db"}], "volumes": Vec::from_iter(claims.iter().map(volume))});
        self.send("POST", "pods", json!({"metadata": {"name": "db-0"}, "spec": spec})).await;
    }

    pub async fn settle(&self) {
        self.create_pod(&self.judge.claims()).await;
        self.world.settle().await;
    }

    /// Deletes a claim and its pod. The node keeps the data.
    pub async fn delete_claim(&mut self, claim: &str) {
        self.send("DELETE", "pods/db-0", json!({})).await;
        self.world.settle().await;
        self.send("DELETE", &format!("persistentvolumeclaims/{claim}"), json!({})).await;
        self.world.settle().await;
        self.saved = None;
    }

    /// Gives the pod a new, empty claim, and writes to it.
    pub async fn create_claim(&mut self, claim: &'static str) {
        self.judge.forget(claim);
        self.delete_claim(claim).await;
        let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
            "resources": {"requests": {"storage": "1Gi"}}});
        self.send("POST", "persistentvolumeclaims", json!({"metadata": {"name": claim}, "spec": spec})).await;
        self.create_pod(&[self.judge.claims(), vec![claim]].concat()).await;
        self.world.settle().await;
        let pod = self.world.api.get(&self.path("pods/db-0")).unwrap();
        assert_eq!(pod["status"]["phase"], "Running", "{pod:#}");
        self.write(claim);
    }

    /// Has the leader back up the data.
    pub async fn back_up(&mut self) -> Result<bool, Breach> {
        let server = self.world.machines.lock().leader.clone();
        let (state, volume) = (&self.world.servers[&server], self.volume());
        let name = text(&volume["metadata"]["name"]).to_owned();
        let mut stored = self.judge.stored(DATA, &self.targets());
        stored.retain(|backup| backup.server == server && backup.volume == name);
        // A full target may cost one attempt, if the retention permits deleting a backup with other data.
        let can_make_room = self.world.frugal.contains(&server)
            && stored.len() > 2
            && stored.windows(2).all(|pair| pair[0].write != pair[1].write);
        let is_full = self.world.machines.lock().pack_limits.contains_key(&server);
        let must_succeed = self.is_calm() && (!is_full || can_make_room && self.failing.contains(&server));

        backups::back_up(state, &object(volume), &state.records.read(&name).await.unwrap()).await.unwrap();
        let record = state.records.read(&name).await.unwrap();
        if let Some(failure) = &record.failure {
            println!("backup on {server} failed: {}", failure.reason);
            check(!must_succeed, || format!("a backup has failed: {}", failure.reason))?;
            self.failing.extend(self.world.frugal.contains(&server).then_some(server));
            return Ok(false);
        }
        let (id, write) = (record.backups[0].id.clone(), self.visible(DATA).unwrap());
        println!("backup {id:.8} on {server} has write {write}");
        self.failing.remove(&server);
        (self.has_returned, self.owns_target) = (false, true);
        let is_hidden = !self.is_mounted;
        self.judge.backups.push(Backup { id, write, volume: name, server, has_rotted: false, is_hidden });
        Ok(true)
    }

    /// Runs `trireme volume`, and cancels what does not end. Returns whether the exit status is 0.
    pub async fn command(&mut self, line: &str) -> bool {
        let servers = Vec::from_iter(self.world.servers.keys());
        let (server, namespace) = (servers.choose(&mut self.random).unwrap(), &self.namespace);
        let status = self.world.command(server, &format!("{line} -n {namespace}")).await;
        for claim in if status.is_none() { self.judge.claims() } else { Vec::new() } {
            self.world.command(server, &format!("cancel {claim} -n {namespace}")).await;
        }
        status == Some(true)
    }

    /// Runs `restore`. Judges each of the claims if the exit status is 0, or if it has got another directory.
    async fn restore(&mut self, options: &str, claims: &[(&'static str, Expected)]) -> Result<bool, Breach> {
        let before = BTreeMap::from_iter(claims.iter().map(|(claim, _)| (*claim, self.directory(claim))));
        let present = self.directory(DATA).and_then(|directory| judge::read(&directory));
        let copies = self.judge.copies(DATA, &self.everything());
        let has_data = self.judge.newest(DATA, &self.targets()).is_some();
        let has_succeeded = self.command(&format!("restore {options} --yes")).await;
        check(!has_data || !*self.world.denies_backups.lock(), || {
            "the user is told that the claim has no backup".to_owned()
        })?;
        self.settle().await;
        for (claim, expected) in claims {
            let has_switched = self.directory(claim) != before[claim] && self.visible(claim).is_some();
            if has_succeeded || has_switched {
                self.judge.accept(claim, self.visible(claim), *expected)?;
            }
            if has_switched && *claim == DATA {
                self.replaced = present;
                self.replaced_directories.extend(before[DATA].as_deref().map(name_of));
                let is_taken = |path: &PathBuf| Some(path) != before[DATA].as_ref() && !path.exists();
                self.has_returned = copies.iter().any(|(_, path)| is_taken(path));
                // Without the target, only the new directory records the restore.
                self.saved.take_if(|_| !self.is_mounted || !self.owns_target);
            }
        }
        Ok(has_succeeded)
    }

    /// Turns the silent machines off, and runs `restore --all`.
    pub async fn recover(&mut self) -> Result<bool, Breach> {
        self.world.machines.lock().turn_off_silent();
        let (files, claims) = (self.defaults(), self.judge.claims());
        let newest = Vec::from_iter(claims.iter().map(|claim| self.judge.newest(claim, &files)));
        let expected =
            Vec::from_iter(claims.iter().copied().zip(newest.iter().copied().map(Expected::AtLeast)));
        let node = self.node();
        let do_others_answer =
            self.world.machines.lock().silent.iter().all(|other| Some(other) == node.as_ref());
        let mut has_succeeded = self.restore("--all", &expected).await?;
        if let Some(entry) = self.entry_to_select() {
            has_succeeded = self.restore(&format!("--all {entry}"), &expected).await?;
        }
        for (claim, newest) in claims.iter().zip(newest) {
            let is_excused = !self.is_calm() || !do_others_answer || newest.is_none();
            check(is_excused || self.is_in_order(claim), || {
                format!("{claim} is not restored, although the cluster has write {newest:?}")
            })?;
        }
        Ok(has_succeeded)
    }

    /// Returns the option for the newest data of a lost claim, if that need not be the default.
    fn entry_to_select(&self) -> Option<String> {
        let is_of_earlier_claim = self.is_copy_of_directory && self.backups().is_empty();
        if self.is_in_order(DATA) || !(is_of_earlier_claim || self.has_returned) {
            return None;
        }
        let newest = self.judge.newest(DATA, &self.defaults())?;
        let backup =
            self.judge.stored(DATA, &self.targets()).into_iter().rfind(|backup| backup.write == newest);
        backup.map(|backup| format!("--backup {}", backup.id)).or_else(|| {
            let (_, directory) =
                self.judge.copies(DATA, &self.defaults()).into_iter().find(|(write, _)| *write == newest)?;
            Some(format!("--directory {}", name_of(&directory)))
        })
    }

    /// Restores in place without naming anything. That gives up the present data, if there is any.
    pub async fn restore_newest(&mut self) -> Result<bool, Breach> {
        let files = if self.visible(DATA).is_some() { self.targets() } else { self.defaults() };
        let expected = Expected::AtLeast(self.judge.newest(DATA, &files));
        self.restore("data --in-place", &[(DATA, expected)]).await
    }

    pub async fn take_back(&mut self) -> Result<bool, Breach> {
        // Restored servers know only of an earlier restore.
        let expected =
            if self.were_servers_restored { Expected::Own } else { Expected::Exactly(self.replaced) };
        self.restore("data --take-back", &[(DATA, expected)]).await
    }

    /// Returns the backups of the claim's present volume.
    pub fn backups(&self) -> Vec<Backup> {
        let (mut stored, volume) = (self.judge.stored(DATA, &self.targets()), self.volume());
        stored.retain(|backup| volume["metadata"]["name"] == backup.volume && !backup.is_hidden);
        stored
    }

    pub async fn restore_backup(&mut self, backup: &Backup) -> Result<bool, Breach> {
        let (node, options) = (self.node(), format!("data --in-place --backup {}", backup.id));
        let is_excused = {
            let machines = self.world.machines.lock();
            machines.are_disks_full || node.is_some_and(|node| machines.silent.contains(&node))
        };
        let is_done = self.restore(&options, &[(DATA, Expected::Exactly(Some(backup.write)))]).await?;
        check(is_done || is_excused || backup.has_rotted || !self.is_mounted, || {
            format!("backup {:.8} cannot be restored", backup.id)
        })?;
        Ok(is_done)
    }

    /// Names the directory with the latest write among those that the claim does not use.
    pub async fn restore_kept(&mut self) -> Result<bool, Breach> {
        let mut copies = self.judge.copies(DATA, &self.everything());
        copies.retain(|(_, directory)| Some(directory) != self.directory(DATA).as_ref());
        let Some((write, directory)) = copies.into_iter().max() else { return Ok(false) };
        let name = name_of(&directory);
        let is_excused = !self.is_calm() || !self.is_in_order(DATA);
        let options = format!("data --in-place --directory {name}");
        let is_done = self.restore(&options, &[(DATA, Expected::Exactly(Some(write)))]).await?;
        check(is_done || is_excused, || {
            format!("a node keeps write {write}, but its name does not bring it back")
        })?;
        Ok(is_done)
    }

    /// Creates the deleted claim again, with its data or else without.
    pub async fn recreate(&mut self) -> Result<bool, Breach> {
        let files = self.everything();
        let newest = self.judge.newest(DATA, &files);
        let is_in_directory = self.judge.copies(DATA, &files).iter().any(|(write, _)| Some(*write) == newest);
        let is_done = self.restore("data --to data", &[(DATA, Expected::AtLeast(newest))]).await?;
        self.is_copy_of_directory = is_done && is_in_directory;
        if !is_done {
            self.create_claim(DATA).await;
        }
        self.replaced = None;
        Ok(is_done)
    }
}
