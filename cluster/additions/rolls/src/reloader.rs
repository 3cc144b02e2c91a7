//! Detects installations of Stakater's Reloader, which acts on its annotations itself.

use client::Api;
use controllers::{
    caches::RELOADERS,
    common::objects::{name, namespace},
    context::ControllerContext,
};
use k8s_openapi::api::{
    apps::v1::Deployment,
    authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec},
};
use kube::api::PostParams;

/// Returns whether a Reloader may update the workloads of `resource` in a namespace. Its permissions tell which namespaces it
/// serves, and keep a tenant's copy from disabling the rolls of other tenants.
pub(super) async fn is_responsible(
    context: &ControllerContext,
    resource: &str,
    space: &str,
) -> Result<bool, kube::Error> {
    let api: Api<SubjectAccessReview> = Api::all(context.client.clone());
    for reloader in context.caches.deployments.by_index(RELOADERS, RELOADERS) {
        let answer = api.create(&PostParams::default(), &review(&reloader, resource, space)).await?;
        if answer.status.is_some_and(|status| status.allowed) {
            tracing::debug!(
                reloader = name(&reloader.metadata),
                namespace = space,
                "workload left to Reloader"
            );
            return Ok(true);
        }
    }
    Ok(false)
}

fn review(reloader: &Deployment, resource: &str, space: &str) -> SubjectAccessReview {
    let home = namespace(&reloader.metadata);
    let account =
        reloader.spec.as_ref().and_then(|spec| spec.template.spec.as_ref()?.service_account_name.as_deref());
    let attributes = ResourceAttributes {
        verb: Some("update".to_owned()),
        group: Some("apps".to_owned()),
        resource: Some(resource.to_owned()),
        namespace: Some(space.to_owned()),
        ..ResourceAttributes::default()
    };
    let spec = SubjectAccessReviewSpec {
        user: Some(format!("system:serviceaccount:{home}:{}", account.unwrap_or("default"))),
        groups: Some(vec!["system:serviceaccounts".to_owned(), format!("system:serviceaccounts:{home}")]),
        resource_attributes: Some(attributes),
        ..SubjectAccessReviewSpec::default()
    };
    SubjectAccessReview { spec, ..SubjectAccessReview::default() }
}
