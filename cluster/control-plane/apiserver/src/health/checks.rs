//! The checks of each path: Kubernetes' names, which monitoring and tests expect, and the condition behind each.

use super::startup::Step;

/// Condition that a check tests.
#[derive(Clone, Copy)]
pub(super) enum Condition {
    /// The process responds. The client sees a failure as a timeout.
    Process,
    /// The log accepts lines.
    Log,
    /// The store of this server runs, with or without a quorum.
    Member,
    /// The store answers linearizable reads, with the objects of the majority.
    Quorum,
    /// These steps of the start are finished.
    Finished(&'static [Step]),
    /// The objects that decide on requests can be read.
    Readable,
    /// All KMS plugins are healthy.
    Kms,
    /// The server is not shutting down.
    Running,
}

/// The steps that load an index from the store.
const INDEXES: &[Step] = &[
    Step::Admission,
    Step::Roles,
    Step::Pods,
    Step::Volumes,
    Step::FlowSchemas,
    Step::Definitions,
    Step::ApiServices,
];

/// Kubernetes' checks of the start. Names share a step where one part does the work of several of Kubernetes' controllers.
const START: [(&str, &[Step]); 25] = [
    ("poststarthook/start-apiserver-admission-initializer", &[Step::Admission]),
    ("poststarthook/generic-apiserver-start-informers", &[Step::Roles, Step::Pods, Step::Volumes]),
    ("poststarthook/priority-and-fairness-config-consumer", &[Step::FlowSchemas]),
    ("poststarthook/priority-and-fairness-filter", &[Step::FlowSchemas]),
    ("poststarthook/storage-readiness", &[Step::Bootstrap]),
    ("poststarthook/start-apiextensions-informers", &[Step::Definitions]),
    ("poststarthook/start-apiextensions-controllers", &[Step::Definitions]),
    ("poststarthook/crd-informer-synced", &[Step::Definitions]),
    ("poststarthook/start-system-namespaces-controller", &[Step::SystemNamespaces]),
    ("poststarthook/start-cluster-authentication-info-controller", &[Step::AuthenticationInfo]),
    ("poststarthook/start-service-ip-repair-controllers", &[Step::RequiredObjects]),
    ("poststarthook/rbac/bootstrap-roles", &[Step::DefaultRoles]),
    ("poststarthook/scheduling/bootstrap-system-priority-classes", &[Step::RequiredObjects]),
    ("poststarthook/priority-and-fairness-config-producer", &[Step::DefaultFlowSchemas]),
    ("poststarthook/bootstrap-controller", &[Step::Bootstrap]),
    ("poststarthook/start-kube-aggregator-informers", &[Step::ApiServices]),
    ("poststarthook/apiservice-registration-controller", &[Step::ApiServices]),
    ("poststarthook/apiservice-status-local-available-controller", &[Step::ApiServiceRegistration]),
    ("poststarthook/apiservice-status-remote-available-controller", &[Step::ApiServices]),
    ("poststarthook/apiservice-discovery-controller", &[Step::ApiServices, Step::Definitions]),
    ("poststarthook/kube-apiserver-autoregistration", &[Step::ApiServiceRegistration]),
    ("autoregister-completion", &[Step::ApiServiceRegistration]),
    ("poststarthook/apiservice-openapi-controller", &[Step::ApiServices, Step::Definitions]),
    ("poststarthook/apiservice-openapiv3-controller", &[Step::ApiServices, Step::Definitions]),
    ("poststarthook/aggregator-reload-proxy-client-cert", &[Step::AuthenticationInfo]),
];

/// Returns the checks of `healthz`, `livez` or `readyz`.
pub(super) fn checks(path: &str) -> Vec<(&'static str, Condition)> {
    // Liveness must not depend on other servers: a restart would not help a server that waits for a quorum. So a
    // condition that may need them fails there only when this server's store has stopped.
    let needs_peers = |condition| if path == "livez" { Condition::Member } else { condition };
    let mut checks =
        vec![("ping", Condition::Process), ("log", Condition::Log), ("etcd", needs_peers(Condition::Quorum))];
    match path {
        // Not a part of readiness: a server whose plugin is unavailable continues with its unwrapped keys.
        "healthz" => checks.push(("kms-providers", Condition::Kms)),
        "readyz" => {
            checks.push(("informer-sync", Condition::Finished(INDEXES)));
            checks.push(("stored-configuration", Condition::Readable));
            checks.push(("shutdown", Condition::Running));
        }
        _ => {}
    }
    checks.extend(START.map(|(name, steps)| (name, needs_peers(Condition::Finished(steps)))));
    checks
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::Startup;

    /// Returns the checks that fail while only this step is unfinished.
    fn failing_without(path: &str, unfinished: Step) -> Vec<&'static str> {
        let startup = Startup::default();
        for step in Step::ALL.iter().filter(|step| **step != unfinished) {
            startup.finish(*step);
        }
        let fails =
            |condition| matches!(condition, Condition::Finished(steps) if startup.check(steps).is_err());
        checks(path).into_iter().filter(|(_, condition)| fails(*condition)).map(|(name, _)| name).collect()
    }

    #[test]
    fn each_unfinished_step_fails_readiness_but_not_liveness() {
        for step in Step::ALL {
            assert!(!failing_without("readyz", *step).is_empty(), "{step:?}");
            assert!(failing_without("livez", *step).is_empty(), "{step:?}");
        }
    }

    #[test]
    fn each_check_of_the_start_can_fail() {
        for (name, _) in START {
            assert!(Step::ALL.iter().any(|step| failing_without("healthz", *step).contains(&name)), "{name}");
        }
    }

    #[test]
    fn a_step_fails_only_its_own_checks() {
        assert_eq!(failing_without("readyz", Step::DefaultRoles), ["poststarthook/rbac/bootstrap-roles"]);
        let informers = ["informer-sync", "poststarthook/generic-apiserver-start-informers"];
        assert_eq!(failing_without("readyz", Step::Pods), informers);
    }
}
