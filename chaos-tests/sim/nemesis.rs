//! Nemesis: injects faults in an order that depends on the seed.

use std::sync::Arc;
use std::time::Duration;

use store::{MemberId, OpenError};

use super::cluster::{Crash, SimCluster};
use super::disk::DiskConditions;
use super::net::NetworkConditions;
use super::process::RunningMember;
use super::rng::SimRng;
use super::world::World;

/// Fault or change of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SimFault {
    Kill,
    PowerFailure,
    PowerFailureOfAll,
    KillInDiskOperation,
    Restart,
    Isolate,
    OneWay,
    Split,
    BadNetwork,
    SlowDisk,
    HangingDisk,
    DiskErrors,
    FullDisk,
    ClockJump,
    Transfer,
    AddMember,
    RemoveMember,
    RemoveWhilePartitioned,
    LongIsolation,
    BitFlip,
    BadReads,
}

const SIM_FAULTS: [SimFault; 21] = [
    SimFault::Kill,
    SimFault::PowerFailure,
    SimFault::PowerFailureOfAll,
    SimFault::KillInDiskOperation,
    SimFault::Restart,
    SimFault::Isolate,
    SimFault::OneWay,
    SimFault::Split,
    SimFault::BadNetwork,
    SimFault::SlowDisk,
    SimFault::HangingDisk,
    SimFault::DiskErrors,
    SimFault::FullDisk,
    SimFault::ClockJump,
    SimFault::Transfer,
    SimFault::AddMember,
    SimFault::RemoveMember,
    SimFault::RemoveWhilePartitioned,
    SimFault::LongIsolation,
    SimFault::BitFlip,
    SimFault::BadReads,
];

/// Maximum number of members in a run, excluded ones included.
const MAX_MEMBERS: u64 = 9;

pub struct Nemesis {
    world: Arc<World>,
    cluster: Arc<SimCluster>,
    rng: SimRng,
    /// Faults that occur in this run.
    faults: Vec<SimFault>,
    /// Shortest and longest pause between two faults, milliseconds.
    pause_ms: (u64, u64),
    next_member: MemberId,
    /// Members whose data was damaged deliberately.
    damaged: Vec<MemberId>,
}

impl Nemesis {
    #[must_use]
    pub fn new(cluster: &Arc<SimCluster>, members: u64) -> Nemesis {
        let world = cluster.world.clone();
        let mut rng = world.rng("nemesis");
        let share = rng.between(150, 700);
        let mut faults: Vec<SimFault> = SIM_FAULTS.into_iter().filter(|_| rng.per_mille(share)).collect();
        if faults.is_empty() {
            faults.push(SimFault::PowerFailureOfAll);
        }
        let pause_ms = (rng.between(50, 500), rng.between(1_000, 6_000));
        let next_member = members + 1;
        let damaged = Vec::new();
        Nemesis { world, cluster: cluster.clone(), rng, faults, pause_ms, next_member, damaged }
    }

    /// Injects faults until the future is dropped.
    pub async fn run(&mut self) {
        loop {
            self.wait(self.pause_ms).await;
            let Some(fault) = self.rng.choose(&self.faults.clone()) else { return };
            self.world.fault(format!("{fault:?}"));
            self.inject(fault).await;
            self.restart_stopped().await;
        }
    }

    async fn wait(&mut self, between_ms: (u64, u64)) {
        let wait = Duration::from_millis(self.rng.between(between_ms.0, between_ms.1));
        tokio::time::sleep(wait).await;
    }

    fn random_member(&mut self) -> MemberId {
        let ids = self.cluster.ids();
        self.rng.choose(&ids).unwrap_or(1)
    }

    /// A member that considers itself the leader; without one, a random member.
    fn leader(&mut self) -> MemberId {
        let leading = self.cluster.leader().map(|running| running.process.member);
        leading.unwrap_or_else(|| self.random_member())
    }

    fn victim(&mut self) -> MemberId {
        if self.rng.per_mille(500) { self.leader() } else { self.random_member() }
    }

    async fn inject(&mut self, fault: SimFault) {
        match fault {
            SimFault::Kill => self.crash(Crash::Kill).await,
            SimFault::PowerFailure => self.crash(Crash::PowerFailure).await,
            SimFault::PowerFailureOfAll => {
                for id in self.cluster.ids() {
                    self.cluster.crash(id, Crash::PowerFailure);
                }
                self.wait((10, 2_000)).await;
            }
            SimFault::KillInDiskOperation => self.kill_in_disk_operation().await,
            SimFault::Restart => {
                let id = self.victim();
                self.cluster.shut_down(id).await;
            }
            SimFault::Isolate | SimFault::OneWay | SimFault::Split => self.partition(fault).await,
            SimFault::LongIsolation => self.isolate_for_long().await,
            SimFault::BadNetwork => self.degrade_network().await,
            SimFault::SlowDisk | SimFault::HangingDisk | SimFault::DiskErrors | SimFault::FullDisk => {
                self.degrade_disk(fault).await
            }
            SimFault::ClockJump => {
                let id = self.random_member();
                let ahead = self.rng.between(0, 240_000) as i64 - 120_000;
                self.cluster.set_clock(id, ahead);
            }
            SimFault::Transfer => {
                if let Some(running) = {
                    let id = self.leader();
                    self.cluster.running(id)
                } {
                    // A transfer may fail without a violation.
                    drop(running.store.transfer_leadership().await);
                }
            }
            SimFault::AddMember => self.add_member().await,
            SimFault::RemoveMember => self.remove_member().await,
            SimFault::RemoveWhilePartitioned => self.remove_while_partitioned().await,
            SimFault::BitFlip => self.flip_bit().await,
            SimFault::BadReads => self.flip_bits_in_reads().await,
        }
    }

    async fn crash(&mut self, crash: Crash) {
        let id = self.victim();
        self.cluster.crash(id, crash);
        self.wait((1, 4_000)).await;
        // A power failure may follow before the next start.
        if crash == Crash::Kill && self.rng.per_mille(200) {
            self.cluster.crash(id, Crash::PowerFailure);
        }
    }

    async fn kill_in_disk_operation(&mut self) {
        let id = self.victim();
        let operations = self.rng.between(1, 60);
        if let Some(disk) = self.cluster.disk(id) {
            disk.kill_after_operations(operations);
            self.wait((500, 3_000)).await;
            let crash = if self.rng.per_mille(500) { Crash::Kill } else { Crash::PowerFailure };
            self.cluster.crash(id, crash);
        }
    }

    async fn partition(&mut self, fault: SimFault) {
        let ids = self.cluster.ids();
        let victim = self.victim();
        let minority: Vec<MemberId> = match fault {
            SimFault::Split => ids.iter().copied().filter(|_| self.rng.per_mille(500)).collect(),
            _ => vec![victim],
        };
        let (outbound, inbound) = match fault {
            SimFault::OneWay => {
                let outbound = self.rng.per_mille(500);
                (outbound, !outbound)
            }
            _ => (true, true),
        };
        for &from in &minority {
            for &to in ids.iter().filter(|id| !minority.contains(id)) {
                if outbound {
                    self.cluster.net.cut(from, to);
                }
                if inbound {
                    self.cluster.net.cut(to, from);
                }
            }
        }
        self.wait((200, 5_000)).await;
        if self.rng.per_mille(300) {
            // A member crashes during the partition.
            let id = self.victim();
            self.cluster.crash(id, Crash::Kill);
        }
        self.cluster.net.heal();
    }

    /// Isolates a member for long enough that its watches end.
    async fn isolate_for_long(&mut self) {
        let alone = self.victim();
        self.cluster.isolate(alone);
        self.wait((15_000, 25_000)).await;
        self.cluster.net.heal();
    }

    async fn degrade_network(&mut self) {
        let rng = &mut self.rng;
        let conditions = NetworkConditions {
            delay_ms: (rng.between(0, 5), rng.between(5, 120)),
            lost: rng.between(0, 60),
            duplicated: rng.between(0, 100),
            reordered: rng.between(0, 200),
            snapshot_ms: 0,
        };
        self.cluster.net.set_conditions(conditions);
        self.wait((500, 8_000)).await;
        self.cluster.net.set_conditions(NetworkConditions::GOOD);
    }

    async fn degrade_disk(&mut self, fault: SimFault) {
        let id = self.victim();
        let Some(disk) = self.cluster.disk(id) else { return };
        disk.set_conditions(match fault {
            SimFault::SlowDisk => {
                DiskConditions { sync_ms: (5, self.rng.between(50, 900)), ..DiskConditions::GOOD }
            }
            SimFault::HangingDisk => DiskConditions { sync_ms: (10_000, 20_000), ..DiskConditions::GOOD },
            SimFault::DiskErrors => {
                DiskConditions { errors: self.rng.between(5, 300), ..DiskConditions::GOOD }
            }
            _ => DiskConditions { full: true, ..DiskConditions::GOOD },
        });
        self.wait((500, 6_000)).await;
        if fault == SimFault::SlowDisk && self.rng.per_mille(400) {
            self.cluster.crash(id, Crash::PowerFailure);
        }
        disk.set_conditions(DiskConditions::GOOD);
    }

    /// Starts a new member and adds it to the cluster.
    async fn add_member(&mut self) {
        if self.next_member > MAX_MEMBERS || self.cluster.ids().len() >= 5 {
            return;
        }
        let id = self.next_member;
        self.next_member += 1;
        self.cluster.add(id);
        self.start(id).await;
        for _ in 0..3 {
            let contacted = self.random_member();
            let Some(running) = self.cluster.running(contacted) else { continue };
            let adding = running.store.add_member(id, super::net::addr_of(id));
            let added = running.process.end.run_until_cancelled(adding).await;
            self.world.fault(format!("adding {id} by {contacted}: {added:?}"));
            if added.is_some_and(|added| added.is_ok()) {
                return;
            }
        }
    }

    /// Removes a random member from the cluster and shuts it off.
    async fn remove_member(&mut self) {
        if self.cluster.ids().len() <= 3 {
            return;
        }
        let id = self.random_member();
        // Two voters would not survive the damage to one of them.
        let would_leave_two = |running: &RunningMember| {
            let voters = running.store.status().members.into_iter().filter(|member| member.voter);
            let voters: Vec<MemberId> = voters.map(|member| member.id).collect();
            voters.len() <= 3 && voters.contains(&id)
        };
        if self.faults.iter().any(|fault| matches!(fault, SimFault::BitFlip | SimFault::BadReads))
            && self.cluster.all_running().iter().any(would_leave_two)
        {
            return;
        }
        for _ in 0..3 {
            let contacted = self.random_member();
            let Some(running) = self.cluster.running(contacted).filter(|_| contacted != id) else { continue };
            let removing = running.store.remove_member(id);
            let removed = running.process.end.run_until_cancelled(removing).await;
            self.world.fault(format!("removing {id} by {contacted}: {removed:?}"));
            if removed.is_some_and(|removed| removed.is_ok()) {
                self.cluster.exclude(id);
                return;
            }
        }
    }

    /// Partitions the leader and asks it to remove the members that it cannot reach: it must reject this.
    async fn remove_while_partitioned(&mut self) {
        let leader = self.leader();
        let Some(running) = self.cluster.running(leader) else { return };
        let status = running.store.status();
        let votes = |id: &MemberId| status.members.iter().any(|member| member.id == *id && member.voter);
        let others: Vec<MemberId> =
            self.cluster.ids().into_iter().filter(|id| *id != leader && votes(id)).collect();
        for &other in &others {
            self.cluster.net.cut(leader, other);
            self.cluster.net.cut(other, leader);
        }
        self.wait((0, 1_000)).await;
        if let Some(running) = self.cluster.running(leader) {
            for other in others {
                let removing = running.store.remove_member(other);
                let removing = tokio::time::timeout(Duration::from_secs(7), removing);
                let removed = running.process.end.run_until_cancelled(removing).await;
                self.world.fault(format!("removing {other} by {leader}, partitioned: {removed:?}"));
                if let Some(Ok(Ok(()))) = removed {
                    self.world.problem(format!("{leader} removed {other} while partitioned from all others"));
                }
            }
            self.wait((500, 3_000)).await;
        }
        self.cluster.net.heal();
    }

    /// Flips one bit in the data of a stopped or running member.
    async fn flip_bit(&mut self) {
        if !self.damaged.is_empty() {
            return;
        }
        let id = self.random_member();
        if self.rng.per_mille(600) {
            self.cluster.crash(id, Crash::Kill);
        }
        let position = self.cluster.disk(id).and_then(|disk| disk.flip_bit());
        if let Some(position) = position {
            self.world.fault(format!("bit flipped on member {id}: {position}"));
            self.damaged.push(id);
        }
    }

    /// Flips bits in reads of a member, while it runs, restarts, or sends a snapshot to a new member.
    async fn flip_bits_in_reads(&mut self) {
        if !self.damaged.is_empty() {
            return;
        }
        // A new member gets its snapshot from the leader.
        let joins = self.rng.per_mille(600);
        let id = if joins { self.leader() } else { self.victim() };
        let Some(disk) = self.cluster.disk(id) else { return };
        self.damaged.push(id);
        // A snapshot is read in a few large parts.
        let bit_flips = if joins { self.rng.between(300, 900) } else { self.rng.between(20, 600) };
        disk.set_conditions(DiskConditions { bit_flips, ..DiskConditions::GOOD });
        if joins {
            self.add_member().await;
        } else if self.rng.per_mille(500) {
            self.crash(Crash::Kill).await;
        }
        self.restart_stopped().await;
        self.wait((500, 6_000)).await;
        disk.set_conditions(DiskConditions::GOOD);
    }

    /// Starts a member. Excludes it if its data is damaged.
    async fn start(&mut self, id: MemberId) {
        let cluster = self.cluster.clone();
        let Err(error) = cluster.start(id).await else { return };
        self.world.fault(format!("member {id} does not start: {error}"));
        if let OpenError::Damaged { .. } | OpenError::ForeignDirectory { .. } | OpenError::Format { .. } =
            error
        {
            if !self.damaged.contains(&id) {
                self.world.problem(format!("crashes damaged member {id}: {error}"));
            }
            self.cluster.exclude(id);
            self.damaged.push(id);
        }
    }

    /// Restarts all members that are stopped, as a supervisor does.
    pub async fn restart_stopped(&mut self) {
        for id in self.cluster.killed_by_disk() {
            self.cluster.crash(id, Crash::Kill);
        }
        for running in self.cluster.all_running() {
            // A store stops itself after a disk error.
            let stopped = futures::FutureExt::now_or_never(running.store.stopped());
            if let Some(reason) = stopped {
                let text = format!("member {} stopped: {reason}", running.process.member);
                if text.contains("panicked") {
                    self.world.problem(text)
                } else {
                    self.world.fault(text)
                }
                self.cluster.crash(running.process.member, Crash::Kill);
            }
        }
        for id in self.cluster.ids() {
            if self.cluster.is_stopped(id) {
                self.start(id).await;
            }
        }
    }

    /// Heals all faults and restarts all members.
    pub async fn heal(&mut self) {
        self.cluster.net.heal();
        self.cluster.net.set_conditions(NetworkConditions::GOOD);
        for id in self.cluster.ids() {
            if let Some(disk) = self.cluster.disk(id) {
                disk.set_conditions(DiskConditions::GOOD);
                disk.cancel_kill();
            }
            if self.cluster.running(id).is_none() && !self.cluster.is_stopped(id) {
                // Its start was interrupted when the nemesis was stopped.
                self.cluster.crash(id, Crash::Kill);
            }
        }
        self.restart_stopped().await;
    }
}
