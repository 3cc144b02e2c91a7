//! Deletes old PodCertificateRequests. A node whose request was not answered by then makes a new one.

use crate::{
    common::{
        api_errors::ignore_not_found,
        objects::{api_in, creation_time, remaining, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, changed_keys, run_controller},
};
use client::{ObjectKey, newer_kinds::PodCertificateRequest};
use jiff::Timestamp;
use std::time::Duration;

const LIFETIME: Duration = Duration::from_secs(15 * 60);

pub(crate) async fn run(context: ControllerContext) {
    let sources = vec![changed_keys(&context.caches.pod_certificate_requests)];
    run_controller(context.clone(), Cleaner { context }, sources).await;
}

struct Cleaner {
    context: ControllerContext,
}

impl Controller for Cleaner {
    fn name(&self) -> &'static str {
        "podcertificaterequest_cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let ControllerContext { caches, client, .. } = &self.context;
        let Some(request) = caches.pod_certificate_requests.get(&key.namespace, &key.name) else {
            return Ok(None);
        };
        let left = remaining(creation_time(&request.metadata), LIFETIME, Timestamp::now());
        if left.is_none() {
            let api = api_in::<PodCertificateRequest>(client, &key.namespace);
            ignore_not_found(api.delete(&key.name, &uid_precondition(&request.metadata)).await)?;
        }
        Ok(left)
    }
}
