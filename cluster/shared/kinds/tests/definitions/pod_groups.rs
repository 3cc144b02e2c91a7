//! PodGroup and Workload.

use api::json::json;

use super::rules::{Row, check, check_change};

const GROUP: &str = "scheduling.k8s.io/v1alpha2/podgroups";
const WORKLOAD: &str = "scheduling.k8s.io/v1alpha2/workloads";

const INVALID: &[Row] = &[
    (GROUP, "{metadata: {name: g}, spec: {schedulingPolicy: {}}}", &["must specify one of: `basic`, `gang`"]),
    (
        GROUP,
        "{metadata: {name: g}, spec: {schedulingPolicy: {basic: {}, gang: {minCount: 1}}}}",
        &["must specify exactly one of: `basic`, `gang`"],
    ),
    (
        GROUP,
        "{metadata: {name: g}, spec: {schedulingPolicy: {gang: {minCount: -1}}, priority: 5, podGroupTemplateRef: {}}}",
        &[
            "spec.schedulingPolicy.gang.minCount: Invalid value: -1: must be greater than or equal to 1",
            "spec.priority: Forbidden: not supported: set priorityClassName in the pods",
            "spec.podGroupTemplateRef.workload.workloadName: Required value",
        ],
    ),
    (WORKLOAD, "{metadata: {name: w}, spec: {}}", &["spec.podGroupTemplates: Required value"]),
    (
        WORKLOAD,
        "{metadata: {name: w}, spec: {podGroupTemplates: [{name: A, schedulingPolicy: {gang: {}}}]}}",
        &[
            "spec.podGroupTemplates[0].name: Invalid value: \"A\"",
            "spec.podGroupTemplates[0].schedulingPolicy.gang.minCount: Required value",
        ],
    ),
];

#[test]
fn groups_need_one_policy_that_never_changes() {
    check(INVALID);
    let gang = "{metadata: {name: g}, spec: {schedulingPolicy: {gang: {minCount: 2}}}}";
    check_change(GROUP, gang, "/spec/schedulingPolicy/gang/minCount", json!(3), "field is immutable");
}
