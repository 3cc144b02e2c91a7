//! The cluster's time zone for CronJobs. `Local` is replaced by the name of this server's zone, so that schedules do not shift
//! when a server in another zone becomes the leader.

use crate::{
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
};
use api::annotations::{CRON_TIME_ZONE, LOCAL_TIME_ZONE};
use api::well_known::SYSTEM_NAMESPACE;
use client::{Api, ObjectKey};
use k8s_openapi::api::core::v1::Namespace;
use kinds::time_zones;
use kube::{ResourceExt, api::PostParams};
use std::time::Duration;

pub(super) async fn run(context: ControllerContext) {
    let keys = mapped_keys(&context.caches.namespaces, |change| {
        (&*change.key.name == SYSTEM_NAMESPACE).then(|| change.key.clone())
    });
    run_controller(context.clone(), ClusterZoneController { context }, vec![keys]).await;
}

pub(super) fn named_zone(namespace: &Namespace) -> Option<&str> {
    namespace.annotations().get(CRON_TIME_ZONE).map(String::as_str)
}

struct ClusterZoneController {
    context: ControllerContext,
}

impl Controller for ClusterZoneController {
    fn name(&self) -> &'static str {
        "cron-time-zone"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let namespaces = &self.context.caches.namespaces;
        let system = namespaces.get("", &key.name);
        let Some(system) = system.filter(|system| named_zone(system) == Some(LOCAL_TIME_ZONE)) else {
            return Ok(None);
        };
        let Some(zone) = time_zones::name_of(&time_zones::of_machine()) else {
            tracing::warn!(
                "this server's time zone has no name: set {CRON_TIME_ZONE} of the namespace kube-system"
            );
            return Ok(None);
        };
        let mut named = (*system).clone();
        named.annotations_mut().insert(CRON_TIME_ZONE.to_owned(), zone);
        let api: Api<Namespace> = Api::all(self.context.client.clone());
        namespaces.record_write(api.replace(&key.name, &PostParams::default(), &named).await?);
        Ok(None)
    }
}
