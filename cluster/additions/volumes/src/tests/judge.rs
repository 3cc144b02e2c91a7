//! Knows which data the claim should have, executes events, and checks the rule of the crate.

use std::collections::BTreeMap;

use api::well_known::TRANSFER_ANNOTATION;
use jiff::Timestamp;
use kube::ResourceExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rules::volume_transfer::{NO_DIRECTORY, Phase, Source, Transfer, place_of};
use serde_json::Value;

use super::machines::files_below;
use super::world::{World, set_mounted};
use crate::choice::{Action, Goal, Question, Subject, Verdict};
use crate::transfers::TransferRequest;
use crate::{backups, planner};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Write,
    BackUp,
    Move,
    /// A restore in place: of a named backup, of the default, and of the data that the last one has replaced.
    RollBack,
    RestoreNewest,
    TakeBack,
    /// `restore --all`.
    Recover,
    /// The claim is deleted with its data, and comes back from a backup.
    Undo,
    NextTenant,
    /// The node of the volume: for good, or for a time.
    LoseNode,
    StopNode,
    /// For good, the node that the volume had when the servers were saved.
    LoseFormerNode,
    StartNodes,
    LoseServer,
    SaveServers,
    RestoreServers,
    Unmount,
    Mount,
    /// The disk comes back during a backup.
    MountLate,
    Rot,
}

/// A backup that the servers have reported as saved.
struct Acknowledged {
    id: String,
    volume: String,
    server: String,
    /// The writes that it has.
    history: Vec<u64>,
    /// Its bytes have changed on the disk.
    has_rotted: bool,
    /// It was written below the mount point by a server that had never seen the disk.
    is_hidden: bool,
}

pub struct Judge {
    world: World,
    random: StdRng,
    /// The writes that the claim should have, oldest first.
    history: Vec<u64>,
    /// The history up to each write.
    histories: BTreeMap<u64, Vec<u64>>,
    /// The history before the last restore.
    replaced: Vec<u64>,
    backups: Vec<Acknowledged>,
    saved: Option<(Vec<(&'static str, Value)>, String)>,
    is_mounted: bool,
    pub log: Vec<String>,
    /// The events that have had their effect.
    pub successes: Vec<Event>,
}

/// A breach of the rule.
pub struct Breach(pub String);

fn check(is_true: bool, describe: impl FnOnce() -> String) -> Result<(), Breach> {
    if is_true { Ok(()) } else { Err(Breach(describe())) }
}

impl Judge {
    pub async fn new(seed: u64) -> Judge {
        let (replaced, backups, saved, log, successes) = Default::default();
        let (world, random, histories) =
            (World::new().await, StdRng::seed_from_u64(seed), [(0, vec![0])].into());
        Judge {
            world,
            random,
            history: vec![0],
            histories,
            replaced,
            backups,
            saved,
            is_mounted: true,
            log,
            successes,
        }
    }

    fn pick<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        (!all.is_empty()).then(|| all[self.random.random_range(0..all.len())].clone())
    }

    fn pick_server(&mut self) -> String {
        self.pick(&Vec::from_iter(self.world.servers.keys().cloned())).unwrap()
    }

    /// Returns whether a pod could start on the claim's newest data. Otherwise, its user repairs the claim first.
    fn is_in_order(&self) -> bool {
        self.world
            .usable_directory()
            .is_some_and(|(_, directory)| Some(&directory.content) == self.history.last())
    }

    pub async fn execute(&mut self, event: Event) -> Result<(), Breach> {
        self.log.push(format!("{event:?}"));
        let has_effect = match event {
            Event::Write
            | Event::BackUp
            | Event::Move
            | Event::NextTenant
            | Event::Undo
            | Event::MountLate
                if !self.is_in_order() =>
            {
                false
            }
            Event::BackUp => self.back_up().await,
            Event::MountLate => self.mount_late().await,
            Event::Move => {
                let source = self.world.usable_directory().unwrap().0.node;
                let to_node = self
                    .pick(&Vec::from_iter(self.world.up_nodes().into_iter().filter(|node| *node != source)));
                let is_moved = to_node.is_some()
                    && self.world.transfer(&TransferRequest { to_node, ..TransferRequest::default() }).await;
                check(self.is_in_order(), || "a move has lost data".to_owned())?;
                is_moved
            }
            Event::RollBack => self.roll_back().await?,
            Event::RestoreNewest => self.restore(Goal::Backup).await?,
            Event::Recover => self.restore(Goal::Recover).await?,
            Event::TakeBack => self.restore(Goal::TakeBack).await?,
            Event::Undo => self.undo().await?,
            other => self.change_machines(other).await,
        };
        self.successes.extend(has_effect.then_some(event));
        self.world.settle().await;
        if let Some((place, _)) = self.world.usable_directory() {
            self.world.machines.lock().directories.get_mut(&place).unwrap().is_used = true;
        }
        Ok(())
    }

    async fn change_machines(&mut self, event: Event) -> bool {
        let place = place_of(&self.world.read_volume());
        let node = place.clone().map(|place| place.node).filter(|node| self.world.nodes.contains(node));
        match (event, node, self.saved.clone()) {
            (Event::Write, ..) => self.write(),
            (Event::NextTenant, ..) => {
                self.world.bind(self.world.read_volume(), true);
                (self.history, self.replaced, self.saved) = Default::default();
                self.write();
            }
            (Event::LoseNode, Some(node), _) | (Event::LoseFormerNode, _, Some((_, node)))
                if self.world.nodes.contains(&node) =>
            {
                self.world.set_ready(&node, false);
                self.world.api.remove(&format!("/api/v1/nodes/{node}"));
                self.world.nodes.retain(|other| *other != node);
                self.world.add_node();
            }
            (Event::StopNode, Some(node), _) if self.world.up_nodes().len() > 1 => {
                self.world.set_ready(&node, false)
            }
            (Event::StartNodes, ..) => {
                self.world.nodes.iter().for_each(|node| self.world.set_ready(node, true))
            }
            (Event::LoseServer, ..) => {
                let (lost, new) = (self.pick_server(), format!("s{}", self.world.next_number()));
                self.world.servers.remove(&lost);
                self.world.machines.lock().relays.remove(&lost);
                self.world.start_server(&new).await;
                // Its target may have had the only record of a restore.
                self.saved = None;
            }
            (Event::SaveServers, Some(node), _) => self.saved = Some((self.world.save(), node)),
            (Event::RestoreServers, _, Some((saved, _))) => self.world.restore_servers(&saved).await,
            (Event::Unmount | Event::Mount, ..) if self.is_mounted == (event == Event::Unmount) => {
                self.is_mounted = !self.is_mounted;
                set_mounted(self.world.root.path(), self.is_mounted);
            }
            (Event::Rot, ..) if self.is_mounted => self.rot(),
            _ => return false,
        }
        true
    }

    fn write(&mut self) {
        let (number, (place, _)) = (self.world.next_number(), self.world.usable_directory().unwrap());
        self.world.machines.lock().directories.get_mut(&place).unwrap().content = number;
        self.history.push(number);
        self.histories.insert(number, self.history.clone());
    }

    /// Changes the first blob of each pack.
    fn rot(&mut self) {
        let is_pack = |path: &std::path::PathBuf| {
            path.ancestors().nth(2).is_some_and(|parent| parent.ends_with("data"))
        };
        for pack in files_below(&self.world.disk()).into_iter().filter(is_pack) {
            let mut bytes = std::fs::read(&pack).unwrap();
            bytes[20] = bytes[20].wrapping_add(1);
            std::fs::write(pack, bytes).unwrap();
        }
        self.backups.iter_mut().for_each(|backup| backup.has_rotted = true);
    }

    async fn back_up(&mut self) -> bool {
        let (server, volume) = (self.pick_server(), self.world.read_volume());
        self.world.machines.lock().leader.clone_from(&server);
        let (state, name) = (&self.world.servers[&server], volume.name_any());
        backups::back_up(state, &volume, &state.records.read(&name).await.unwrap()).await.unwrap();
        let record = state.records.read(&name).await.unwrap();
        self.log.push(format!("  on {server}: {:?}", record.failure.as_ref().map(|failure| &failure.reason)));
        if record.failure.is_none() {
            let (id, history, is_hidden) =
                (record.backups[0].id.clone(), self.history.clone(), !self.is_mounted);
            self.backups.push(Acknowledged {
                id,
                volume: name,
                server,
                history,
                has_rotted: false,
                is_hidden,
            });
        }
        record.failure.is_none()
    }

    async fn mount_late(&mut self) -> bool {
        if self.is_mounted {
            return false;
        }
        let root = self.world.root.path().to_owned();
        self.world.machines.lock().interruption = Some(Box::new(move || set_mounted(&root, true)));
        self.is_mounted = true;
        self.back_up().await;
        self.world.machines.lock().interruption.take().into_iter().for_each(|mount| mount());
        true
    }

    async fn plan(&mut self, goal: Goal, backups: Vec<String>) -> Verdict {
        let subjects = vec![Subject::Volume(Box::new(self.world.read_volume()))];
        let server = self.pick_server();
        let question = Question { subjects, goal, backups, ..Question::default() };
        let verdict =
            planner::plan(&self.world.servers[&server], &question).await.unwrap().verdicts.remove(0);
        self.log.push(format!("  {}", verdict.text));
        verdict
    }

    /// Returns the backups of the claim's writes that a server still has.
    fn existing(&self) -> impl Iterator<Item = &Acknowledged> {
        let exists =
            |backup: &&Acknowledged| self.world.servers.contains_key(&backup.server) && !backup.is_hidden;
        self.backups.iter().filter(exists).filter(|backup| backup.history.first() == self.history.first())
    }

    /// Returns the newest write of the claim's history that a backup has, or also a node that runs.
    fn newest(&self, counts_nodes: bool) -> Option<u64> {
        let machines = self.world.machines.lock();
        let on_nodes = machines
            .directories
            .iter()
            .filter(|(place, _)| counts_nodes && !machines.down.contains(&place.node));
        let writes = on_nodes
            .map(|(_, directory)| directory.content)
            .chain(self.existing().map(|backup| *backup.history.last().unwrap()));
        writes.filter(|write| self.history.contains(write)).max()
    }

    /// Checks the data after a command that has exited with 0, and continues from it. `least`: the oldest acceptable write.
    fn accept(&mut self, acceptable: &[u64], least: Option<u64>) -> Result<bool, Breach> {
        let content = self.world.usable_directory().map(|(_, directory)| directory.content);
        let is_right = content.is_some_and(|write| acceptable.contains(&write) && Some(write) >= least);
        check(is_right, || {
            format!(
                "the claim has write {content:?}, and should have one of {acceptable:?} from {least:?} on"
            )
        })?;
        self.history = self.histories[&content.unwrap()].clone();
        Ok(true)
    }

    /// Executes a verdict that replaces data.
    async fn apply(&mut self, verdict: &Verdict) -> bool {
        let Some(request) = TransferRequest::from_action(&verdict.action, None, false).unwrap() else {
            return false;
        };
        let before = self.world.machines.lock().directories.clone();
        let directory = place_of(&self.world.read_volume()).and_then(|place| before.get(&place));
        let is_done = self.world.transfer(&request).await;
        if is_done && request.source != Source::Found {
            self.replaced =
                directory.map(|directory| self.histories[&directory.content].clone()).unwrap_or_default();
            // Without the target, only the new directory records the restore.
            self.saved.take_if(|_| !self.is_mounted);
        }
        is_done
    }

    async fn restore(&mut self, goal: Goal) -> Result<bool, Breach> {
        let (newest, history, replaced) =
            (self.newest(goal == Goal::Recover), self.history.clone(), self.replaced.clone());
        let verdict = self.plan(goal, Vec::new()).await;
        check(!verdict.is_without_any_backup() || newest.is_none(), || {
            "the user is told that the claim has no backup".to_owned()
        })?;
        match goal {
            _ if verdict.action == Action::Keep => self.accept(&history, newest),
            _ if !self.apply(&verdict).await => Ok(false),
            // Restored servers know only of an earlier restore.
            Goal::TakeBack if self.successes.contains(&Event::RestoreServers) => self.accept(
                &Vec::from_iter(
                    self.histories.keys().copied().filter(|write| self.histories[write][0] == history[0]),
                ),
                None,
            ),
            Goal::TakeBack => self.accept(&replaced, replaced.last().copied()),
            _ => self.accept(&history, newest),
        }
    }

    async fn roll_back(&mut self) -> Result<bool, Breach> {
        let ids = self
            .existing()
            .filter(|backup| backup.volume == self.world.volume)
            .map(|backup| backup.id.clone());
        let Some(id) = ids.take(2).last() else { return Ok(false) };
        self.restore_named(&id).await
    }

    async fn restore_named(&mut self, id: &str) -> Result<bool, Breach> {
        let verdict = self.plan(Goal::Backup, vec![id.to_owned()]).await;
        let is_done = self.apply(&verdict).await;
        let backup = self.backups.iter().find(|backup| backup.id == id).unwrap();
        let failure = || {
            format!(
                "backup {id:.8} cannot be restored: {:?}",
                Transfer::read(&self.world.read_volume()).map(|transfer| transfer.message)
            )
        };
        check(is_done || backup.has_rotted || !self.is_mounted, failure)?;
        let history = backup.history.clone();
        Ok(is_done && self.accept(&history, history.last().copied())?)
    }

    /// Creates the volume for the chosen backup as undo does.
    async fn undo(&mut self) -> Result<bool, Breach> {
        let (mut volume, newest, history) =
            (self.world.read_volume(), self.newest(false), self.history.clone());
        let Action::Restore(entry) = self.plan(Goal::Backup, Vec::new()).await.action else {
            return Ok(false);
        };
        if !self.is_mounted
            || self.backups.iter().any(|backup| backup.id == entry.facts.id && backup.has_rotted)
        {
            return Ok(false);
        }
        self.world.machines.lock().directories.clear();
        self.world.api.remove(&self.world.volume_path());
        volume.metadata.name = Some(format!("copy-{}", self.world.next_number()));
        volume.annotations_mut().remove(TRANSFER_ANNOTATION);
        NO_DIRECTORY.clone_into(&mut volume.spec.as_mut().unwrap().local.as_mut().unwrap().path);
        Transfer::new(&volume, Source::Backup(entry.reference()), Timestamp::now()).write(&mut volume);
        self.world.bind(volume, false);
        (self.saved, self.replaced) = Default::default();
        check(self.world.finish_transfer().await == Some(Phase::Done), || {
            "the chosen backup cannot be restored".to_owned()
        })?;
        self.accept(&history, newest)
    }

    /// Brings all machines back, and restores the claim's first and last backup.
    pub async fn conclude(&mut self) -> Result<(), Breach> {
        for event in [Event::Mount, Event::StartNodes] {
            self.execute(event).await?;
        }
        let intact =
            self.existing().filter(|backup| backup.volume == self.world.volume && !backup.has_rotted);
        let ids = Vec::from_iter(intact.map(|backup| backup.id.clone()));
        for id in ids.first().into_iter().chain(ids.last()) {
            self.restore_named(id).await?;
        }
        Ok(())
    }
}
