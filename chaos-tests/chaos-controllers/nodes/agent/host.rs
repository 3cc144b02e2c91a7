//! Model of the runtime as fencing uses it: the clock, the orders for guards, the check before each start, and the markers.

use std::collections::BTreeMap;
use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use agent::fencer::FenceHost;
use fencing::Fence;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::{GuardOrder, RuntimeError};

use crate::clock;
use crate::nodes::guard::Guard;
use crate::nodes::machine::Machine;
use crate::nodes::plan::{FLEET, Kind};
use crate::nodes::workload::app_of;
use crate::nodes::world::World;

pub struct SimulatedHost {
    world: Arc<World>,
    node: usize,
    booted: Duration,
    /// By uid. They end with the agent.
    orders: Mutex<BTreeMap<String, GuardOrder>>,
}

impl SimulatedHost {
    pub fn new(world: Arc<World>, node: usize) -> Arc<SimulatedHost> {
        let booted = world.machines.lock()[node].booted;
        Arc::new(SimulatedHost { world, node, booted, orders: Mutex::default() })
    }

    /// Returns the time from the start of a pod's container until it is ready.
    pub fn startup(&self, pod_name: &str) -> Duration {
        Duration::from_secs(if ["web", FLEET].contains(&app_of(pod_name)) {
            self.world.plan.startup_s
        } else {
            0
        })
    }

    /// Returns the guard for the next container of a pod; `None` if that may not start.
    pub fn check_start(&self, machine: &mut Machine, uid: &str) -> Option<Guard> {
        let mut guard = machine.guard(uid).cloned().unwrap_or_default();
        let Some(order) = self.orders.lock().get(uid).cloned() else { return Some(guard) };
        let may_start = order.fence.may_start(self.now());
        guard.set_order(order, self.now());
        may_start.then_some(guard)
    }
}

impl FenceHost for SimulatedHost {
    fn now(&self) -> Duration {
        clock::now() - self.booted
    }

    fn sandboxes(&self) -> Vec<String> {
        let machines = self.world.machines.lock();
        let running =
            machines[self.node].containers.iter().filter(|(_, container)| container.sandbox.is_some());
        running.map(|(uid, _)| uid.clone()).collect()
    }

    fn guarded_fence<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<Option<Fence>, RuntimeError>> {
        let fence = self.world.machines.lock()[self.node].guard(uid).map(|guard| guard.order.fence.clone());
        Box::pin(ready(Ok(fence.filter(|fence| fence.deadline.is_some()))))
    }

    fn set_order<'a>(&'a self, uid: &'a str, order: GuardOrder) -> BoxFuture<'a, Result<(), RuntimeError>> {
        if let Some(guard) = self.world.machines.lock()[self.node].guard(uid) {
            guard.set_order(order.clone(), self.now());
        }
        self.orders.lock().insert(uid.to_owned(), order);
        Box::pin(ready(Ok(())))
    }

    fn remove_order(&self, uid: &str) {
        self.orders.lock().remove(uid);
    }

    fn set_marker<'a>(&'a self, uid: &'a str, is_marked: bool) -> BoxFuture<'a, io::Result<()>> {
        if self.world.conditions.lock().has(Kind::DiskFull(self.node)) {
            return Box::pin(ready(Err(io::Error::from(io::ErrorKind::StorageFull))));
        }
        let mut machines = self.world.machines.lock();
        if is_marked {
            machines[self.node].markers.insert(uid.to_owned());
        } else {
            machines[self.node].markers.remove(uid);
        }
        Box::pin(ready(Ok(())))
    }
}
