use super::*;
use api::json::json;

fn policy(text: &str) -> LevelVersion {
    let (level, version) = text.split_once(':').unwrap();
    let labels = json!({
        "pod-security.kubernetes.io/enforce": level, "pod-security.kubernetes.io/enforce-version": version,
    });
    let (policy, errors) = Policy::of_labels(&labels, &Policy::default());
    assert!(errors.is_empty(), "{errors:?}");
    policy.enforce
}

fn detail(level: &str, pod: &Value) -> String {
    let pod = Pod { metadata: &pod["metadata"], spec: &pod["spec"] };
    in_detail(&evaluate(policy(level), &pod))
}

/// Returns a pod whose container has this security context.
fn context(context: Value) -> Value {
    json!({"spec": {"containers": [{"name": "a", "securityContext": context}]}})
}

fn hardened() -> Value {
    json!({
        "allowPrivilegeEscalation": false, "runAsNonRoot": true,
        "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
    })
}

#[test]
fn violations_of_a_pod_without_security_context() {
    let bare = json!({"spec": {"containers": [{"name": "a"}, {"name": "b"}]}});
    assert_eq!(detail("baseline:latest", &bare), "");
    assert_eq!(
        detail("restricted:latest", &bare),
        "allowPrivilegeEscalation != false (containers \"a\", \"b\" must set securityContext.allowPrivilegeEscalation=false), \
         unrestricted capabilities (containers \"a\", \"b\" must set securityContext.capabilities.drop=[\"ALL\"]), \
         runAsNonRoot != true (pod or containers \"a\", \"b\" must set securityContext.runAsNonRoot=true), \
         seccompProfile (pod or containers \"a\", \"b\" must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\")"
    );
    // Checks apply from the version that introduced them.
    assert_eq!(detail("restricted:v1.18", &bare).matches(" (").count(), 2);
    assert_eq!(detail("restricted:v1.7", &bare).matches(" (").count(), 1);
    assert_eq!(detail("restricted:latest", &context(hardened())), "");
    assert_eq!(detail("privileged:latest", &context(json!({"privileged": true}))), "");
}

#[test]
fn baseline_violations() {
    let volumes = json!([{"name": "v", "hostPath": {"path": "/"}}, {"name": "w", "emptyDir": {}}]);
    let ports = json!([{"name": "a", "ports": [{"hostPort": 80}, {"hostPort": 9}]}, {"name": "b"}]);
    let probe = json!([{"name": "a", "livenessProbe": {"tcpSocket": {"host": "10.0.0.1", "port": 1}}}]);
    let table = [
        (
            json!({"spec": {"hostNetwork": true, "hostPID": true}}),
            "host namespaces (hostNetwork=true, hostPID=true)",
        ),
        (json!({"spec": {"volumes": volumes}}), "hostPath volumes (volume \"v\")"),
        (json!({"spec": {"containers": ports}}), "hostPort (container \"a\" uses hostPorts 80, 9)"),
        (
            json!({"spec": {"containers": probe}}),
            "probe or lifecycle host (container \"a\" uses probe or lifecycle host \"10.0.0.1\")",
        ),
        (
            context(json!({"privileged": true})),
            "privileged (container \"a\" must not set securityContext.privileged=true)",
        ),
        (
            context(json!({"capabilities": {"add": ["SYS_ADMIN", "KILL", "NET_RAW"]}})),
            "non-default capabilities (container \"a\" must not include \"NET_RAW\", \"SYS_ADMIN\" in securityContext.capabilities.add)",
        ),
        (
            context(json!({"procMount": "Unmasked"})),
            "procMount (container \"a\" must not set securityContext.procMount to \"Unmasked\")",
        ),
        (
            context(json!({"seLinuxOptions": {"type": "spc_t", "user": "u"}})),
            "seLinuxOptions (container \"a\" set forbidden securityContext.seLinuxOptions: type \"spc_t\"; user may not be set)",
        ),
        (
            context(json!({"seccompProfile": {"type": "Unconfined"}})),
            "seccompProfile (container \"a\" must not set securityContext.seccompProfile.type to \"Unconfined\")",
        ),
        (
            context(json!({"appArmorProfile": {"type": "Unconfined"}})),
            "forbidden AppArmor profile (container \"a\" must not set AppArmor profile type to \"Unconfined\")",
        ),
        (
            context(json!({"windowsOptions": {"hostProcess": true}})),
            "hostProcess (container \"a\" must not set securityContext.windowsOptions.hostProcess=true)",
        ),
        (
            json!({"spec": {"securityContext": {"sysctls": [{"name": "kernel.msgmax"}, {"name": "net.ipv4.tcp_rmem"}]}}}),
            "forbidden sysctls (kernel.msgmax)",
        ),
        (
            json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/a": "unconfined"}}, "spec": {}}),
            "forbidden AppArmor profile (annotation must not set AppArmor profile type to \"container.apparmor.security.beta.kubernetes.io/a=\"unconfined\"\")",
        ),
    ];
    for (pod, expected) in table {
        assert_eq!(detail("baseline:latest", &pod), expected);
    }
}

#[test]
fn restricted_checks_replace_baseline_checks() {
    let volumes = json!({"spec": {"volumes": [{"name": "h", "hostPath": {}}, {"name": "n", "nfs": {}}, {"name": "x"}]}});
    let expected = "restricted volume types (volumes \"h\", \"n\", \"x\" use restricted volume types \"hostPath\", \"nfs\", \"unknown\")";
    assert_eq!(detail("restricted:latest", &volumes), expected);
    let mut set = hardened();
    set["capabilities"]["add"] = json!(["NET_BIND_SERVICE", "CHOWN"]);
    set["runAsUser"] = 0.into();
    let expected = "unrestricted capabilities (container \"a\" must not include \"CHOWN\" in securityContext.capabilities.add), \
                    runAsUser=0 (container \"a\" must not set runAsUser=0)";
    assert_eq!(detail("restricted:latest", &context(set.clone())), expected);
    // Since v1.35 root in a user namespace is allowed.
    let mut pod = context(set);
    pod["spec"]["hostUsers"] = false.into();
    assert_eq!(detail("restricted:v1.35", &pod).matches("runAsUser").count(), 0);
    assert_ne!(detail("restricted:v1.34", &pod).matches("runAsUser").count(), 0);
    // The pod's security context applies to containers that do not override it.
    let mut pod = json!({"spec": {
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "Localhost"}},
        "containers": [{"name": "a", "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}}],
    }});
    assert_eq!(detail("restricted:latest", &pod), "");
    pod["spec"]["containers"][0]["securityContext"]["runAsNonRoot"] = false.into();
    let expected = "runAsNonRoot != true (container \"a\" must not set securityContext.runAsNonRoot=false)";
    assert_eq!(detail("restricted:latest", &pod), expected);
    let windows = json!({"spec": {"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": true}, "containers": [{"name": "a"}]}});
    assert_eq!(detail("restricted:latest", &windows), "");
    assert_eq!(detail("restricted:v1.24", &windows).matches(" (").count(), 3);
}

#[test]
fn old_seccomp_annotations_count_in_old_versions() {
    let pod = json!({
        "metadata": {"annotations": {
            "seccomp.security.alpha.kubernetes.io/pod": "unconfined",
            "container.seccomp.security.alpha.kubernetes.io/a": "localhost/x",
        }},
        "spec": {"containers": [{"name": "a"}]},
    });
    let expected =
        "seccompProfile (forbidden annotation seccomp.security.alpha.kubernetes.io/pod=\"unconfined\")";
    assert_eq!(detail("baseline:v1.18", &pod), expected);
    assert_eq!(detail("baseline:v1.19", &pod), "");
}

#[test]
fn policy_from_namespace_labels() {
    let read = |labels: Value| Policy::of_labels(&labels, &Policy::default());
    let (policy, errors) = read(json!({"pod-security.kubernetes.io/enforce": "baseline"}));
    let modes = [policy.enforce, policy.audit, policy.warn].map(|m| m.to_string());
    assert_eq!(modes, ["baseline:latest", "privileged:latest", "baseline:latest"]);
    assert!(errors.is_empty());
    let (policy, _) = read(json!({
        "pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/enforce-version": "v1.20",
        "pod-security.kubernetes.io/warn": "restricted", "pod-security.kubernetes.io/audit-version": "v1.0",
    }));
    let modes = [policy.enforce, policy.audit, policy.warn].map(|m| m.to_string());
    assert_eq!(modes, ["baseline:v1.20", "privileged:v1.0", "restricted:latest"]);
    for version in ["v1.01", "1.2", "v2.0", "v1.", "v1.99999999999", "v1.-1", "newest"] {
        let (policy, errors) = read(json!({"pod-security.kubernetes.io/warn-version": version}));
        assert!(policy.is_privileged());
        let expected = format!(
            "metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: {version:?}: must be \"latest\" or \"v1.x\""
        );
        assert_eq!(errors[0].to_string(), expected);
    }
    // An invalid `enforce` label means `restricted`; an invalid `audit` or `warn` label means `privileged`.
    let (policy, errors) =
        read(json!({"pod-security.kubernetes.io/enforce": "x", "pod-security.kubernetes.io/audit": "x"}));
    let modes = [policy.enforce, policy.audit, policy.warn].map(|m| m.to_string());
    assert_eq!(modes, ["restricted:latest", "privileged:latest", "privileged:latest"]);
    assert!(errors[0].to_string().ends_with("must be one of privileged, baseline, restricted"));
}

fn configuration(value: Value) -> Result<Configuration, Vec<String>> {
    let mut whole = json!({
        "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
    });
    whole.as_object_mut().unwrap().extend(value.as_object().unwrap().clone());
    Configuration::from_value(&whole).map_err(|errors| errors.iter().map(ToString::to_string).collect())
}

#[test]
fn violating_pods_are_rejected_and_templates_get_warnings() {
    let none = Configuration::default();
    let pod = context(json!({"privileged": true}));
    let pod = Pod { metadata: &pod["metadata"], spec: &pod["spec"] };
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/audit": "baseline"});
    let what = "PodSecurity \"baseline:latest\": privileged (container \"a\" must not set securityContext.privileged=true)";
    let outcome = review_pod(&none, "ada", ("shop", &labels), &pod, true);
    assert_eq!(outcome.refused, Some(format!("violates {what}")));
    assert!(outcome.warnings.is_empty());
    let audited = ("pod-security.kubernetes.io/audit-violations", format!("would violate {what}"));
    assert!(outcome.audit.contains(&audited), "{outcome:?}");
    let outcome = review_pod(&none, "ada", ("shop", &labels), &pod, false);
    assert_eq!((outcome.refused, outcome.warnings), (None, vec![format!("would violate {what}")]));
    let exempt =
        configuration(json!({"exemptions": {"usernames": ["ada"], "namespaces": ["shop"]}})).unwrap();
    for (user, namespace, refused) in [("ada", "x", false), ("bob", "shop", false), ("bob", "x", true)] {
        let outcome = review_pod(&exempt, user, (namespace, &labels), &pod, true);
        assert_eq!(outcome.refused.is_some(), refused, "{user} {namespace}");
    }
    let strict =
        configuration(json!({"defaults": {"enforce": "restricted", "enforce-version": "v1.30"}})).unwrap();
    let outcome = review_pod(&strict, "ada", ("shop", &json!(null)), &pod, true);
    assert!(outcome.refused.unwrap().starts_with("violates PodSecurity \"restricted:v1.30\": privileged"));
}

#[test]
fn older_versions_of_the_configuration_are_read() {
    for (version, is_known) in [("v1alpha1", true), ("v1beta1", true), ("v2", false)] {
        let version = format!("pod-security.admission.config.k8s.io/{version}");
        assert_eq!(configuration(json!({"apiVersion": version})).is_ok(), is_known);
    }
}

#[test]
fn configuration_is_validated() {
    let errors = configuration(json!({
        "defaults": {"enforce": "none", "warn-version": "x", "other": 1},
        "exemptions": {"usernames": ["", "a", "a"], "namespaces": ["A"], "runtimeClasses": ["-"]},
    }));
    let errors = errors.unwrap_err();
    let fields: Vec<&str> = errors.iter().map(|e| e.split(": ").next().unwrap()).collect();
    let expected = [
        "defaults.other",
        "defaults.enforce",
        "defaults.warn-version",
        "exemptions.usernames[0]",
        "exemptions.usernames[2]",
        "exemptions.runtimeClasses[0]",
        "exemptions.namespaces[0]",
    ];
    assert_eq!(fields, expected);
    assert!(Configuration::from_value(&json!({"kind": "x"})).is_err());
}

#[test]
fn changed_labels_check_existing_pods() {
    let labels = |level: &str| json!({"pod-security.kubernetes.io/enforce": level});
    let none = Configuration::default();
    let review = |new: &str, old: &str| review_namespace(&none, "shop", &labels(new), Some(&labels(old)));
    assert_eq!(review("baseline", "restricted"), NamespaceReview::Fine);
    assert_eq!(review("privileged", "baseline"), NamespaceReview::Fine);
    assert_eq!(review("restricted", "baseline"), NamespaceReview::CheckPods(policy("restricted:latest")));
    assert!(matches!(review("x", "baseline"), NamespaceReview::Invalid(_)));
    assert_eq!(review("x", "x"), NamespaceReview::Fine);
    assert!(matches!(review_namespace(&none, "shop", &labels("x"), None), NamespaceReview::Invalid(_)));
    let exempt = configuration(json!({"exemptions": {"namespaces": ["shop"]}})).unwrap();
    let expected = "namespace \"shop\" is exempt from Pod Security, and the policy (enforce=baseline:latest) will be ignored";
    let review = review_namespace(&exempt, "shop", &labels("baseline"), None);
    assert_eq!(review, NamespaceReview::Warn(expected.to_owned()));

    let pod = |name: &str, controller: Value, bad: bool| {
        json!({
            "metadata": {"name": name, "ownerReferences": [{"controller": true, "uid": controller}]},
            "spec": {"hostPID": bad, "containers": [{"name": "a"}]},
        })
    };
    let pods = vec![
        pod("c", json!("1"), true),
        pod("b", json!("1"), true),
        pod("a", json!("2"), false),
        pod("d", json!("3"), true),
    ];
    let warnings =
        review_pods(&none, "shop", policy("baseline:latest"), 4, pods.clone().into_iter(), || true);
    let expected = [
        "existing pods in namespace \"shop\" violate the new PodSecurity enforce level \"baseline:latest\"",
        "b (and 2 other pods): host namespaces",
    ];
    assert_eq!(warnings, expected);
    let mut left = 2;
    let warnings = review_pods(&none, "shop", policy("baseline:latest"), 4, pods.into_iter(), || {
        left -= 1;
        left > 0
    });
    assert_eq!(
        warnings[0],
        "new PodSecurity enforce level only checked against the first 2 of 4 existing pods"
    );
}

#[test]
fn only_new_images_and_containers_are_reviewed_again() {
    let pod = json!({"spec": {"containers": [{"name": "a", "image": "x"}]}});
    let with = |path: &str, value: Value| {
        let mut pod = pod.clone();
        *pod.pointer_mut(path).unwrap() = value;
        pod
    };
    assert!(!changes_security(&with("/spec/containers/0/name", json!("b")), &pod));
    assert!(changes_security(&with("/spec/containers/0/image", json!("y")), &pod));
    let mut debugged = pod.clone();
    debugged["spec"]["ephemeralContainers"] = json!([{"name": "d", "image": "x"}]);
    assert!(changes_security(&debugged, &pod));
    assert!(!changes_security(&debugged, &debugged));
    assert!(!changes_security(&pod, &debugged));
}
