//! Runs one task per backend.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;

use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::backend::Backend;
use super::service::ApiService;
use super::table::Aggregator;

/// A task that is aborted when this is dropped.
struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct BackendTask {
    backend: Arc<Backend>,
    /// The APIService of which the task was last notified.
    service: Arc<ApiService>,
    /// Notifies the task of a change of the APIService.
    changed: Arc<Notify>,
    _task: AbortOnDrop,
}

/// Runs `work` for each backend, on every server or only on the store's leader, unless that is passive.
pub(super) async fn run<W, F>(aggregator: Arc<Aggregator>, leader_only: bool, work: W)
where
    W: Fn(Arc<Aggregator>, Arc<Backend>, Arc<Notify>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let mut leadership = aggregator.writer.store.leadership();
    let is_passive = aggregator.writer.store.status().is_passive();
    let mut changes = aggregator.table_changes();
    let mut tasks: BTreeMap<String, BackendTask> = BTreeMap::new();
    loop {
        let runs_here = (leadership.borrow_and_update().is_self && !is_passive) || !leader_only;
        changes.borrow_and_update();
        let table = aggregator.table();
        let wanted: BTreeMap<&str, &Arc<Backend>> =
            table.backends().filter(|_| runs_here).map(|b| (b.name.as_str(), b)).collect();
        tasks.retain(|name, task| {
            wanted.get(name.as_str()).is_some_and(|backend| Arc::ptr_eq(backend, &task.backend))
        });
        for (name, backend) in wanted {
            let Some(service) = table.service(&backend.group, &backend.version) else { continue };
            match tasks.get_mut(name) {
                Some(task) if Arc::ptr_eq(&task.service, service) => {}
                Some(task) => {
                    task.service = service.clone();
                    task.changed.notify_one();
                }
                None => {
                    let changed = Arc::new(Notify::new());
                    let task = tokio::spawn(work(aggregator.clone(), backend.clone(), changed.clone()));
                    let backend = backend.clone();
                    let service = service.clone();
                    let task = BackendTask { backend, service, changed, _task: AbortOnDrop(task) };
                    tasks.insert(name.to_owned(), task);
                }
            }
        }
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}
