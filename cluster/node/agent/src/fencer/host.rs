//! The clock, the guards and the markers of the machine. The simulator has its own.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use fencing::Fence;
use futures::future::BoxFuture;
use runtime::{GuardOrder, Runtime, RuntimeError};

use crate::volumes::Layout;

/// No method blocks its thread. Pods are named by their uids.
pub trait FenceHost: Send + Sync {
    /// Returns the time since the boot, including suspension, by a clock that no time daemon can slew.
    fn now(&self) -> Duration;

    /// Returns the pods that have a running sandbox.
    fn sandboxes(&self) -> Vec<String>;

    /// See [`Runtime::guarded_fence`].
    fn guarded_fence<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<Option<Fence>, RuntimeError>>;

    /// See [`Runtime::set_guard_order`].
    fn set_order<'a>(&'a self, uid: &'a str, order: GuardOrder) -> BoxFuture<'a, Result<(), RuntimeError>>;

    fn remove_order(&self, uid: &str);

    /// See [`Layout::set_fenced`].
    fn set_marker<'a>(&'a self, uid: &'a str, is_marked: bool) -> BoxFuture<'a, io::Result<()>>;
}

/// The machine on which the agent runs.
pub struct LocalHost {
    pub runtime: Arc<Runtime>,
    pub layout: Layout,
}

impl FenceHost for LocalHost {
    fn now(&self) -> Duration {
        base::clock::raw_time()
    }

    fn sandboxes(&self) -> Vec<String> {
        self.runtime
            .sandboxes()
            .into_iter()
            .filter(|sandbox| sandbox.ready)
            .map(|sandbox| sandbox.id)
            .collect()
    }

    fn guarded_fence<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<Option<Fence>, RuntimeError>> {
        Box::pin(self.runtime.guarded_fence(uid))
    }

    fn set_order<'a>(&'a self, uid: &'a str, order: GuardOrder) -> BoxFuture<'a, Result<(), RuntimeError>> {
        Box::pin(self.runtime.set_guard_order(uid, order))
    }

    fn remove_order(&self, uid: &str) {
        self.runtime.remove_guard_order(uid);
    }

    fn set_marker<'a>(&'a self, uid: &'a str, is_marked: bool) -> BoxFuture<'a, io::Result<()>> {
        let layout = self.layout.clone();
        let uid = uid.to_owned();
        Box::pin(async move {
            crate::common::blocking::run_apart(move || layout.set_fenced(&uid, is_marked)).await?
        })
    }
}
