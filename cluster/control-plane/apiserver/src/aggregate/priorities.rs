// A table of facts.
//! Discovery priorities of the built-in groups, as in Kubernetes: group, groupPriorityMinimum, and (version,
//! versionPriority).

/// One group with its priority and versions.
type Row = (&'static str, i64, &'static [(&'static str, i64)]);

const TABLE: &[Row] = &[
    ("", 18_000, &[("v1", 1)]),
    ("apps", 17_800, &[("v1", 15)]),
    ("events.k8s.io", 17_750, &[("v1", 15)]),
    ("authentication.k8s.io", 17_700, &[("v1", 15), ("v1beta1", 9), ("v1alpha1", 1)]),
    ("authorization.k8s.io", 17_600, &[("v1", 15)]),
    ("autoscaling", 17_500, &[("v2", 30), ("v1", 15)]),
    ("batch", 17_400, &[("v1", 15)]),
    ("certificates.k8s.io", 17_300, &[("v1", 15), ("v1beta1", 9), ("v1alpha1", 1)]),
    ("networking.k8s.io", 17_200, &[("v1", 15), ("v1beta1", 9)]),
    ("policy", 17_100, &[("v1", 15)]),
    ("rbac.authorization.k8s.io", 17_000, &[("v1", 15)]),
    ("storage.k8s.io", 16_800, &[("v1", 15), ("v1beta1", 9), ("v1alpha1", 1)]),
    ("admissionregistration.k8s.io", 16_700, &[("v1", 15), ("v1beta1", 12), ("v1alpha1", 9)]),
    ("apiextensions.k8s.io", 16_700, &[("v1", 15)]),
    ("scheduling.k8s.io", 16_600, &[("v1", 15), ("v1alpha2", 2)]),
    ("coordination.k8s.io", 16_500, &[("v1", 15), ("v1beta1", 13), ("v1alpha2", 12)]),
    ("node.k8s.io", 16_300, &[("v1", 15)]),
    ("discovery.k8s.io", 16_200, &[("v1", 15)]),
    ("resource.k8s.io", 16_200, &[("v1", 21), ("v1beta2", 15), ("v1beta1", 9), ("v1alpha3", 1)]),
    ("flowcontrol.apiserver.k8s.io", 16_100, &[("v1", 21)]),
    ("internal.apiserver.k8s.io", 16_000, &[("v1alpha1", 9)]),
    ("storagemigration.k8s.io", 15_800, &[("v1", 15), ("v1beta1", 9)]),
];

/// Group of the APIServices themselves: always first, and without an APIService.
pub(super) const OWN_GROUP: &str = "apiregistration.k8s.io";
/// Higher than any priority that an APIService can have.
pub(super) const OWN_PRIORITIES: (i64, i64) = (20_001, 15);
/// Default priorities of custom resources.
pub(super) const CUSTOM_RESOURCE_PRIORITIES: (i64, i64) = (1000, 100);

/// Returns groupPriorityMinimum and versionPriority of a built-in group-version.
pub(super) fn builtin(group: &str, version: &str) -> Option<(i64, i64)> {
    let (_, of_group, versions) = TABLE.iter().find(|(name, ..)| *name == group)?;
    let (_, of_version) = versions.iter().find(|(name, _)| *name == version)?;
    Some((*of_group, *of_version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_builtin_group_version_has_priorities() {
        for resource in kinds::ResourceSet::builtin().iter().filter(|r| r.group != OWN_GROUP) {
            assert!(builtin(&resource.group, &resource.version).is_some(), "{resource:?}");
        }
        assert_eq!(builtin("autoscaling", "v2"), Some((17_500, 30)));
        assert_eq!(builtin("apps", "v2"), None);
    }
}
