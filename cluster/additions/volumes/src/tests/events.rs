//! What happens to the cluster of the model, and what its user does.

use std::fs;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;

use super::judge::{Breach, check};
use super::machines::{block_on, packs_below, text};
use super::user::{CACHE, DATA, User};
use super::world::{World, set_mounted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Event {
    Write,
    BackUp,
    /// A backup whose pruning ends before it has deleted the packs.
    InterruptPruning,
    Move,
    /// A restore in place: of a named backup, of a named directory, of the default, and of the data that the last one has replaced.
    RollBack,
    RestoreKept,
    RestoreNewest,
    TakeBack,
    /// `restore --all`.
    Recover,
    /// The claim is deleted, and `restore` creates it again.
    Recreate,
    /// The volume gets the claim that undo has created, or that of another namespace.
    Undo,
    NextTenant,
    /// The pod gets a second claim, which has no backups, or gives it up.
    AddCache,
    DropCache,
    /// The node of the data is lost for good, or cut off while its pod runs.
    LoseNode,
    CutOffNode,
    /// For good, the node that the data had when the servers were saved.
    LoseFormerNode,
    StartNodes,
    /// Each node removes its oldest kept directory.
    Expire,
    FillDisks,
    /// The leader's target takes no data until it has fewer packs.
    FillTarget,
    FreeSpace,
    /// The leader restarts with a retention that the other server does not have.
    KeepOnlyLast,
    NextLeader,
    LoseServer,
    SaveServers,
    RestoreServers,
    Unmount,
    Mount,
    /// The disk comes back during a backup.
    MountLate,
    Rot,
}

use Event::*;

impl User {
    pub async fn new(seed: u64) -> User {
        let mut user = User {
            world: World::new().await,
            judge: Default::default(),
            random: StdRng::seed_from_u64(seed),
            namespace: String::new(),
            replaced: None,
            saved: None,
            is_mounted: true,
            has_doubts: false,
            is_copy_of_directory: false,
            has_returned: false,
            were_servers_restored: false,
            owns_target: true,
            replaced_directories: Vec::new(),
            failing: Default::default(),
        };
        user.create_namespace();
        user.create_claim(DATA).await;
        user
    }

    fn create_namespace(&mut self) {
        self.namespace = format!("tenant-{}", self.world.next_number());
        let path = format!("/api/v1/namespaces/{}", self.namespace);
        self.world.api.put(&path, json!({"metadata": {"uid": self.namespace}}));
    }

    /// Returns whether the event has had its effect.
    pub async fn execute(&mut self, event: Event) -> Result<bool, Breach> {
        println!("--- {event:?}");
        let has_cache = self.judge.claims().contains(&CACHE);
        let has_effect = match event {
            Write | BackUp | InterruptPruning | MountLate | Move | Recreate | Undo | NextTenant
            | AddCache
                if !self.is_in_order(DATA) =>
            {
                false
            }
            Recreate | Undo | NextTenant | AddCache if has_cache => false,
            BackUp => self.back_up().await?,
            InterruptPruning => self.interrupt_pruning().await?,
            MountLate => self.mount_late().await?,
            Move => self.move_data().await?,
            RollBack => match self.backups().iter().take(2).next_back() {
                Some(backup) => self.restore_backup(backup).await?,
                None => false,
            },
            RestoreKept => self.restore_kept().await?,
            RestoreNewest => self.restore_newest().await?,
            TakeBack => self.take_back().await?,
            Recover => self.recover().await?,
            Recreate => {
                self.delete_claim(DATA).await;
                if self.random.random_ratio(1, 3) {
                    self.expire();
                }
                self.recreate().await?
            }
            other => {
                self.change_claims(other).await
                    || self.change_nodes(other)
                    || self.change_servers(other).await
            }
        };
        if event != Write {
            self.settle().await;
        }
        check(!self.world.machines.lock().has_run_twice, || {
            "two pods run with one claim, and no administrator has said that a machine is off".to_owned()
        })?;
        self.judge.check_retention(&self.targets(), &self.world.frugal)?;
        Ok(has_effect)
    }

    /// Brings all machines back, and restores the first and the last backup.
    pub async fn conclude(&mut self) -> Result<(), Breach> {
        self.change_servers(Mount).await;
        self.change_nodes(StartNodes);
        self.change_nodes(FreeSpace);
        self.execute(DropCache).await?;
        let intact = Vec::from_iter(self.backups().into_iter().filter(|backup| !backup.has_rotted));
        for backup in intact.first().into_iter().chain(intact.iter().skip(1).next_back()) {
            self.restore_backup(backup).await?;
        }
        Ok(())
    }

    async fn move_data(&mut self) -> Result<bool, Breach> {
        let mut nodes = self.world.machines.lock().reachable();
        nodes.retain(|node| Some(node) != self.node().as_ref());
        let Some(node) = nodes.choose(&mut self.random) else { return Ok(false) };
        let claims = Vec::from_iter(self.judge.claims().into_iter().filter(|claim| self.is_in_order(claim)));
        let is_moved = self.command(&format!("move data --to-node {node}")).await;
        self.settle().await;
        check(claims.iter().all(|claim| self.is_in_order(claim)), || "a move has lost data".to_owned())?;
        check(!is_moved || self.node().as_ref() == Some(node), || "the data has not moved".to_owned())?;
        Ok(is_moved)
    }

    async fn interrupt_pruning(&mut self) -> Result<bool, Breach> {
        let packs = packs_below(&self.world.disk()).into_iter().map(|pack| (fs::read(&pack).unwrap(), pack));
        let mut packs = Vec::from_iter(packs);
        self.back_up().await?;
        packs.retain(|(_, pack)| !pack.exists());
        for (bytes, pack) in &packs {
            fs::create_dir_all(pack.parent().unwrap()).unwrap();
            fs::write(pack, bytes).unwrap();
        }
        Ok(!packs.is_empty())
    }

    async fn mount_late(&mut self) -> Result<bool, Breach> {
        if self.is_mounted {
            return Ok(false);
        }
        let root = self.world.root.path().to_owned();
        self.world.machines.lock().interruption = Some(Box::new(move || set_mounted(&root, true)));
        self.is_mounted = true;
        self.back_up().await?;
        self.world.machines.lock().interruption.take().into_iter().for_each(|mount| mount());
        Ok(true)
    }

    async fn change_claims(&mut self, event: Event) -> bool {
        match event {
            Write => {
                let claims =
                    Vec::from_iter(self.judge.claims().into_iter().filter(|claim| self.is_in_order(claim)));
                claims.into_iter().for_each(|claim| self.write(claim));
            }
            AddCache if self.world.machines.lock().silent.is_empty() => self.create_claim(CACHE).await,
            DropCache if self.judge.claims().contains(&CACHE) => {
                self.judge.forget(CACHE);
                self.delete_claim(CACHE).await;
            }
            Undo | NextTenant => self.replace_claim(event == NextTenant).await,
            _ => return false,
        }
        true
    }

    async fn replace_claim(&mut self, is_new_tenant: bool) {
        self.send("DELETE", "pods/db-0", json!({})).await;
        self.world.settle().await;
        let (mut volume, object) = (self.volume(), "persistentvolumeclaims/data");
        let mut claim = self.world.api.get(&self.path(object)).unwrap();
        self.world.api.remove(&self.path(object));
        let uid = format!("claim-{}", self.world.next_number());
        if is_new_tenant {
            self.create_namespace();
        } else {
            let earlier = &mut volume["metadata"]["annotations"][api::annotations::RESTORED_CLAIMS];
            *earlier = json!(format!("{} {} {uid}", text(earlier), text(&claim["metadata"]["uid"])).trim());
        }
        claim["metadata"]["uid"] = json!(uid);
        volume["spec"]["claimRef"] = json!({"namespace": self.namespace, "name": DATA, "uid": uid});
        self.world.api.put(&self.path(object), claim);
        self.world
            .api
            .put(&format!("/api/v1/persistentvolumes/{}", text(&volume["metadata"]["name"])), volume.clone());
        self.saved = None;
        if is_new_tenant {
            self.judge.forget(DATA);
            self.replaced = None;
            self.write(DATA);
        }
    }

    fn change_nodes(&mut self, event: Event) -> bool {
        let former = self.saved.as_ref().map(|(_, node)| node.clone());
        let (nodes, reachable) = {
            let machines = self.world.machines.lock();
            (Vec::from_iter(machines.nodes.keys().cloned()), machines.reachable().len())
        };
        match (event, self.node(), former) {
            (LoseNode, Some(node), _) | (LoseFormerNode, _, Some(node)) if nodes.contains(&node) => {
                let mut machines = self.world.machines.lock();
                machines.pods.retain(|_, (own, _)| *own != node);
                machines.nodes.remove(&node);
                machines.silent.remove(&node);
                drop(machines);
                fs::remove_dir_all(self.world.root.path().join(&node)).unwrap();
                self.world.api.remove(&format!("/api/v1/nodes/{node}"));
                self.world.add_node();
            }
            (CutOffNode, Some(node), _) if reachable > 1 => self.world.set_ready(&node, false),
            (StartNodes, ..) => nodes.iter().for_each(|node| self.world.set_ready(node, true)),
            (Expire, ..) => return self.expire(),
            (FillDisks, ..) => self.world.machines.lock().are_disks_full = true,
            (FreeSpace, ..) => {
                let mut machines = self.world.machines.lock();
                (machines.are_disks_full, machines.pack_limits) = Default::default();
            }
            _ => return false,
        }
        true
    }

    fn expire(&self) -> bool {
        let nodes = self.world.machines.lock().nodes.clone();
        let removed = nodes.values().filter(|node| block_on(node.evict_oldest(&node.layout.local_volumes())));
        removed.count() > 0
    }

    async fn change_servers(&mut self, event: Event) -> bool {
        let leader = self.world.machines.lock().leader.clone();
        match (event, self.node(), self.saved.clone()) {
            (NextLeader, ..) => {
                let other = self.world.servers.keys().find(|name| **name != leader).unwrap();
                self.world.machines.lock().leader.clone_from(other);
            }
            (KeepOnlyLast, ..) => {
                self.world.frugal.push(leader.clone());
                self.world.start_server(&leader).await;
            }
            (FillTarget, ..) => {
                let packs = packs_below(&self.world.disk().join(&leader)).len();
                self.failing.remove(&leader);
                self.world.machines.lock().pack_limits.insert(leader, packs);
            }
            (LoseServer, ..) => {
                self.world.servers.remove(&leader);
                self.world.machines.lock().relays.remove(&leader);
                self.judge.backups.retain(|backup| backup.server != leader);
                self.world.add_server().await;
                self.world.start_controllers();
                self.world.settle().await;
                // Its target may have had the only record of a restore.
                self.saved = None;
            }
            (SaveServers, Some(node), _) => self.saved = Some((self.world.save(), node)),
            (RestoreServers, _, Some((saved, _))) => {
                // Restored servers cannot know the pods of a silent node.
                self.world.machines.lock().turn_off_silent();
                self.world.restore_servers(&saved).await;
                (self.were_servers_restored, self.owns_target) = (true, false);
            }
            (Unmount | Mount, ..) if self.is_mounted == (event == Unmount) => {
                self.is_mounted = !self.is_mounted;
                set_mounted(self.world.root.path(), self.is_mounted);
            }
            (Rot, ..) if self.is_mounted => self.rot(),
            _ => return false,
        }
        self.has_doubts |= matches!(event, LoseServer | RestoreServers | Unmount | Rot);
        true
    }

    /// Changes the first blob of each pack.
    fn rot(&mut self) {
        for pack in packs_below(&self.world.disk()) {
            let mut bytes = fs::read(&pack).unwrap();
            bytes[20] = bytes[20].wrapping_add(1);
            fs::write(pack, bytes).unwrap();
        }
        self.judge.backups.iter_mut().for_each(|backup| backup.has_rotted = true);
    }
}
