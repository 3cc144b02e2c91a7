//! Progress of a server's start. Each part reports its own step. A finished step stays finished: otherwise one deleted
//! object could make all servers unready at once.

use std::collections::HashSet;

use tokio::sync::watch;

/// A step of the start. As an error, it says that the step is not finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Step {
    #[error("admission webhooks and policies are not loaded")]
    Admission,
    #[error("roles and bindings are not loaded")]
    Roles,
    #[error("the node authorizer has not loaded the pods")]
    Pods,
    #[error("the node authorizer has not loaded the persistent volumes")]
    Volumes,
    #[error("flow schemas and priority levels are not loaded")]
    FlowSchemas,
    #[error("CustomResourceDefinitions are not loaded")]
    Definitions,
    #[error("APIServices are not loaded")]
    ApiServices,
    #[error("the system namespaces are not reconciled")]
    SystemNamespaces,
    #[error("the kubernetes Service and the system priority classes are not reconciled")]
    RequiredObjects,
    #[error("the default roles and bindings are not reconciled")]
    DefaultRoles,
    #[error("the default flow schemas and priority levels are not reconciled")]
    DefaultFlowSchemas,
    #[error("the bootstrap objects or the encryption keys are not ready")]
    Bootstrap,
    #[error("the registration of APIServices has not started")]
    ApiServiceRegistration,
    #[error("the publication of the client and front-proxy CAs has not started")]
    AuthenticationInfo,
}

impl Step {
    pub(crate) const ALL: &[Step] = &[
        Step::Admission,
        Step::Roles,
        Step::Pods,
        Step::Volumes,
        Step::FlowSchemas,
        Step::Definitions,
        Step::ApiServices,
        Step::SystemNamespaces,
        Step::RequiredObjects,
        Step::DefaultRoles,
        Step::DefaultFlowSchemas,
        Step::Bootstrap,
        Step::ApiServiceRegistration,
        Step::AuthenticationInfo,
    ];
}

/// The finished steps. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Startup(watch::Sender<HashSet<Step>>);

impl Startup {
    pub(crate) fn finish(&self, step: Step) {
        self.0.send_if_modified(|finished| finished.insert(step));
    }

    /// Returns a function that finishes the step.
    pub(crate) fn finisher(&self, step: Step) -> impl Fn() + use<> {
        let startup = self.clone();
        move || startup.finish(step)
    }

    /// Waits until all of these steps are finished.
    pub(crate) async fn wait_for(&self, steps: &[Step]) {
        // `self` is a sender, so the channel cannot close.
        _ = self.0.subscribe().wait_for(|finished| steps.iter().all(|step| finished.contains(step))).await;
    }

    /// Fails with the first of these steps that is not finished.
    pub(super) fn check(&self, steps: &[Step]) -> Result<(), Step> {
        let finished = self.0.borrow();
        steps.iter().copied().find(|step| !finished.contains(step)).map_or(Ok(()), Err)
    }
}
