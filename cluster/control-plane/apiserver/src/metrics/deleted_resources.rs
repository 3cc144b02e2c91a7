//! Removes the series of resources whose definition was deleted.

use std::collections::HashSet;
use std::time::Duration;

use registry::series::{self, Family, Series};
use registry::served::ServedCell;

use super::Metrics;

/// Time in which the requests for a deleted resource end. Series that later ones create stay until the next change.
const DELAY: Duration = Duration::from_secs(1);

impl Metrics {
    /// Removes the series after each change of the definitions. Never returns.
    pub(crate) async fn forget_deleted_resources(&self, served: &ServedCell) {
        let mut changes = served.changes();
        while changes.changed().await.is_ok() {
            tokio::time::sleep(DELAY).await;
            changes.mark_unchanged();
            self.retain_resources(&served.get().resource_set);
        }
    }

    fn retain_resources(&self, resources: &kinds::ResourceSet) {
        let names: HashSet<_> =
            resources.iter().map(|resource| (&*resource.group, &*resource.plural)).collect();
        let exists = |series: &Series<'_>| {
            series.label("resource").is_empty()
                || names.contains(&(series.label("group"), series.label("resource")))
        };
        let requests = &self.requests;
        let families: [&dyn Family; _] = [
            &requests.total,
            &requests.durations,
            &requests.sli_durations,
            &requests.response_sizes,
            &requests.terminations,
            &requests.aborts,
            &requests.deprecated,
            &self.watch_events,
            &self.resource_objects,
        ];
        series::retain(&families, exists);
        // It also counts the open requests of aggregated APIs.
        self.long_running.retain(&|series| exists(series) || !series.is_zero());
        self.storage_objects.retain(&|series| {
            let (plural, group) =
                series.label("resource").split_once('.').unwrap_or((series.label("resource"), ""));
            names.contains(&(group, plural))
        });
    }
}
