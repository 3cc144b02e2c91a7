//! Publishes the cluster's CA certificates as the ClusterTrustBundle of the API servers' signer.

use crate::{
    caches::SERVING_SIGNER,
    common::{
        api_errors::ignore_not_found,
        objects::{name, uid_precondition},
    },
    context::ControllerContext,
    controller::{Controller, mapped_keys, run_controller},
    key_changes::on_key_change,
};
use client::{Api, ObjectKey, newer_kinds::ClusterTrustBundle};
use futures::StreamExt;
use kube::api::PostParams;
use pki::Pki;
use sha2::{Digest, Sha256};
use std::time::Duration;

pub(crate) async fn run(context: ControllerContext, pki: Pki) {
    let key = || ObjectKey::new("", SERVING_SIGNER);
    let sources = vec![
        futures::stream::iter([key()]).boxed(),
        mapped_keys(&context.caches.serving_bundles, move |_| Some(key())),
        on_key_change(&pki, move || vec![key()]),
    ];
    run_controller(context.clone(), Publisher { context, pki }, sources).await;
}

struct Publisher {
    context: ControllerContext,
    pki: Pki,
}

impl Controller for Publisher {
    fn name(&self) -> &'static str {
        "ca_cert_publisher_cluster_trust_bundles"
    }

    /// Deletes earlier bundles only after the new one exists, so that pods always find one.
    async fn reconcile(&self, _key: &ObjectKey) -> Result<Option<Duration>, kube::Error> {
        let cache = &self.context.caches.serving_bundles;
        let api = Api::all(self.context.client.clone());
        let certificates = self.pki.ca_pem().to_string();
        let params = PostParams::default();
        let hash = hex::encode(&Sha256::digest(&certificates)[..12]);
        let current = format!("{}:{hash}", SERVING_SIGNER.replace('/', ":"));
        let stored = cache.get("", &current);
        let mut bundle: ClusterTrustBundle = stored.as_deref().cloned().unwrap_or_default();
        if bundle.spec.trust_bundle != certificates {
            bundle.metadata.name = Some(current.clone());
            bundle.spec.signer_name = Some(SERVING_SIGNER.to_owned());
            bundle.spec.trust_bundle = certificates;
            cache.record_write(match stored {
                Some(_) => api.replace(&current, &params, &bundle).await?,
                None => api.create(&params, &bundle).await?,
            });
        }
        for earlier in cache.list().iter().filter(|bundle| name(&bundle.metadata) != current) {
            ignore_not_found(
                api.delete(name(&earlier.metadata), &uid_precondition(&earlier.metadata)).await,
            )?;
        }
        Ok(None)
    }
}
