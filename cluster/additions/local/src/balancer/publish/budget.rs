//! Limits of relayed connections. A client address of a UDP port counts as one.

use std::collections::HashMap;
use std::sync::Arc;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const CONNECTIONS_MAX: u64 = 8192;
/// A namespace gets one of so many equal parts.
const SHARES: usize = 4;

pub struct Budgets {
    total: Arc<Semaphore>,
    share: usize,
    namespaces: HashMap<String, Arc<Semaphore>>,
}

/// The limits of one namespace and of the cluster.
#[derive(Clone)]
pub struct Budget([Arc<Semaphore>; 2]);

impl Budgets {
    pub fn new(connections: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(connections)),
            share: connections / SHARES,
            namespaces: HashMap::new(),
        }
    }

    /// Allows half of the file descriptors of the process. A connection has two.
    pub fn from_file_limit() -> Self {
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::new((files / 4).min(CONNECTIONS_MAX) as usize)
    }

    pub fn for_namespace(&mut self, name: &str) -> Budget {
        self.namespaces.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        let own =
            self.namespaces.entry(name.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(self.share)));
        Budget([own.clone(), self.total.clone()])
    }
}

impl Budget {
    /// Returns the permits for one connection, or `None` at a limit.
    pub fn take(&self) -> Option<[OwnedSemaphorePermit; 2]> {
        let [own, total] = self.0.clone();
        Some([own.try_acquire_owned().ok()?, total.try_acquire_owned().ok()?])
    }
}
