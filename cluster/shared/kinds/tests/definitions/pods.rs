//! Pods: defaults, validation, and allowed updates of the object and its subresources.

use api::json::{Value, json};

use super::{create, refusal, resource, update};

const PODS: &str = "/v1/pods";

const SIMPLE: &str = "
metadata: {name: p}
spec:
  containers:
  - name: c
    image: nginx
    ports: [{containerPort: 80}]
    livenessProbe: {httpGet: {port: 80}}
    resources: {limits: {cpu: 1000m}}
  volumes:
  - {name: v, configMap: {name: m}}
  - {name: e}
";

#[test]
fn defaults() {
    let pod = create(PODS, SIMPLE).unwrap();
    let container = json!({
        "name": "c", "image": "nginx", "imagePullPolicy": "Always",
        "ports": [{"containerPort": 80, "protocol": "TCP"}],
        "livenessProbe": {
            "httpGet": {"port": 80, "path": "/", "scheme": "HTTP"},
            "timeoutSeconds": 1, "periodSeconds": 10, "successThreshold": 1, "failureThreshold": 3,
        },
        "resources": {"limits": {"cpu": "1"}, "requests": {"cpu": "1"}},
        "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
    });
    assert_eq!(
        pod["spec"],
        json!({
            "containers": [container],
            "volumes": [{"name": "v", "configMap": {"name": "m", "defaultMode": 420}}, {"name": "e", "emptyDir": {}}],
            "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
            "securityContext": {}, "terminationGracePeriodSeconds": 30, "enableServiceLinks": true,
        })
    );
    assert_eq!(pod["status"], json!({"phase": "Pending", "qosClass": "Burstable"}));
    assert_eq!(pod["metadata"]["generation"], 1);
}

#[test]
fn service_account_has_two_field_names() {
    let pod =
        create(PODS, "{metadata: {name: p}, spec: {serviceAccount: s, containers: [{name: c, image: i}]}}")
            .unwrap();
    assert_eq!(pod["spec"]["serviceAccountName"], "s");
}

#[test]
fn invalid_objects_are_rejected() {
    let cases = [
        ("spec: {}", "spec.containers: Required value"),
        ("spec: {containers: [{name: c, image: ''}]}", "spec.containers[0].image: Required value"),
        (
            "spec: {containers: [{name: c, image: i}, {name: c, image: i}]}",
            "spec.containers[1].name: Duplicate value: \"c\"",
        ),
        (
            "spec: {containers: [{name: c, image: i, volumeMounts: [{name: v, mountPath: /x}]}]}",
            "spec.containers[0].volumeMounts[0].name: Not found: \"v\"",
        ),
        (
            "spec: {restartPolicy: Sometimes, containers: [{name: c, image: i}]}",
            "spec.restartPolicy: Unsupported value: \"Sometimes\": supported values: \"Always\", \"OnFailure\", \"Never\"",
        ),
        (
            "spec: {containers: [{name: c, image: i, ports: [{containerPort: 70000}]}]}",
            "spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive",
        ),
        (
            "spec: {containers: [{name: c, image: i, resources: {requests: {cpu: 2}, limits: {cpu: 1}}}]}",
            "spec.containers[0].resources.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1",
        ),
        (
            "spec: {containers: [{name: c, image: i, resources: {requests: {gpu: 2}}}]}",
            "[spec.containers[0].resources.requests[gpu]: Invalid value: \"gpu\": must be a standard resource type or fully qualified, spec.containers[0].resources.requests[gpu]: Invalid value: \"gpu\": must be a standard resource for containers]",
        ),
        (
            "spec: {containers: [{name: c, image: i, readinessProbe: {}}]}",
            "spec.containers[0].readinessProbe: Required value: must specify a handler type",
        ),
        (
            "spec: {containers: [{name: c, image: i, env: [{name: A, valueFrom: {}}]}]}",
            "spec.containers[0].env[0].valueFrom: Invalid value: \"\": must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`",
        ),
        (
            "spec: {dnsPolicy: None, containers: [{name: c, image: i}]}",
            "spec.dnsConfig: Required value: must provide `dnsConfig` when `dnsPolicy` is None",
        ),
        (
            "spec: {containers: [{name: c, image: i}], volumes: [{name: v, secret: {}, emptyDir: {}}]}",
            "spec.volumes[0].secret: Forbidden: may not specify more than 1 volume type",
        ),
        (
            "spec: {containers: [{name: c, image: i}], tolerations: [{}]}",
            "spec.tolerations[0].operator: Invalid value: \"\": operator must be Exists when `key` is empty, which means \"match all values and all keys\"",
        ),
    ];
    for (spec, error) in cases {
        let message = refusal(create(PODS, &format!("metadata: {{name: p}}\n{spec}")));
        assert_eq!(message, format!("Pod \"p\" is invalid: {error}"), "{spec}");
    }
}

#[test]
fn quantities_are_stored_in_canonical_form() {
    for (given, stored) in [("500e-3", "500e-3"), ("0.5e0", "500e-3"), ("0.5", "500m"), ("1000m", "1")] {
        let container = format!("{{name: c, image: i, resources: {{limits: {{cpu: '{given}'}}}}}}");
        let pod =
            create(PODS, &format!("metadata: {{name: p}}\nspec: {{containers: [{container}]}}")).unwrap();
        let expected = json!({"limits": {"cpu": stored}, "requests": {"cpu": stored}});
        assert_eq!(pod["spec"]["containers"][0]["resources"], expected, "{given}");
    }
}

#[test]
fn allowed_updates() {
    let old = create(PODS, SIMPLE).unwrap();
    let new = update(PODS, None, &old, |p| p["spec"]["containers"][0]["image"] = "nginx:2".into()).unwrap();
    assert_eq!(new["metadata"]["generation"], 2);
    let labelled = update(PODS, None, &old, |p| p["metadata"]["labels"] = json!({"a": "b"})).unwrap();
    assert_eq!(labelled["metadata"]["generation"], 1);
    let message = refusal(update(PODS, None, &old, |p| p["spec"]["hostNetwork"] = true.into()));
    assert!(message.contains("spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`"), "{message}");
    let message = refusal(update(PODS, None, &old, |p| {
        p["spec"]["containers"].as_array_mut().unwrap().push(json!({"name": "d", "image": "i"}));
    }));
    assert!(message.contains("spec.containers: Forbidden: pod updates may not add or remove containers"));
    let tolerated = update(PODS, None, &old, |p| p["spec"]["tolerations"] = json!([{"operator": "Exists"}]));
    assert!(tolerated.is_ok());
}

#[test]
fn status_updates_change_only_status_and_metadata() {
    let old = create(PODS, SIMPLE).unwrap();
    let new = update(PODS, Some("status"), &old, |p| {
        p["spec"]["nodeName"] = "n".into();
        p["metadata"]["annotations"] = json!({"a": "b"});
        p["status"] = json!({"phase": "Running"});
    })
    .unwrap();
    assert_eq!(new["spec"], old["spec"]);
    assert_eq!(new["metadata"]["annotations"], json!({"a": "b"}));
    assert_eq!(new["status"], json!({"phase": "Running", "qosClass": "Burstable"}));
    let back = update(PODS, None, &new, |p| p["status"]["phase"] = "Failed".into()).unwrap();
    assert_eq!(back["status"]["phase"], "Running");
}

#[test]
fn ephemeral_containers_are_added_by_their_subresource() {
    let old = create(PODS, SIMPLE).unwrap();
    let add = |p: &mut Value| {
        p["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "busybox"}]);
        p["spec"]["hostNetwork"] = true.into();
    };
    let new = update(PODS, Some("ephemeralcontainers"), &old, add).unwrap();
    assert_eq!(new["spec"]["ephemeralContainers"][0]["imagePullPolicy"], "Always");
    assert_eq!(new["spec"].get("hostNetwork"), None);
    let gone = |p: &mut Value| p["spec"]["ephemeralContainers"] = json!([]);
    let message = refusal(update(PODS, Some("ephemeralcontainers"), &new, gone));
    assert!(message.contains("existing ephemeral containers \"debug\" may not be removed"), "{message}");
}

#[test]
fn resize_changes_cpu_and_memory() {
    let old = create(PODS, SIMPLE).unwrap();
    let grow = |p: &mut Value| {
        p["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}, "requests": {"cpu": "2"}});
        p["spec"]["containers"][0]["image"] = "other".into();
    };
    let new = update(PODS, Some("resize"), &old, grow).unwrap();
    assert_eq!(new["spec"]["containers"][0]["resources"]["limits"]["cpu"], "2");
    assert_eq!(new["spec"]["containers"][0]["image"], "nginx");
    assert_eq!(new["metadata"]["generation"], 2);
    let class = |p: &mut Value| {
        p["spec"]["containers"][0]["resources"] =
            json!({"limits": {"cpu": "1", "memory": "1"}, "requests": {"cpu": "1", "memory": "1"}});
    };
    let message = refusal(update(PODS, Some("resize"), &old, class));
    assert!(message.contains("Pod QOS Class may not change as a result of resizing"), "{message}");
}

#[test]
fn resize_changes_pod_level_resources() {
    let old =
        create(PODS, &format!("{SIMPLE}  resources: {{limits: {{cpu: 2}}, requests: {{cpu: 2}}}}")).unwrap();
    let resize = |to: Value| update(PODS, Some("resize"), &old, |p| p["spec"]["resources"] = to.clone());
    let grown = json!({"limits": {"cpu": "3"}, "requests": {"cpu": "3"}});
    assert_eq!(resize(grown.clone()).unwrap()["spec"]["resources"], grown);
    let huge = json!({"cpu": "2", "hugepages-2Mi": "2Mi"});
    for (resources, expected) in [
        (Value::Null, "pod-level resources cannot be removed"),
        (json!({"requests": {"cpu": "2"}}), "pod-level resource limits cannot be removed"),
        (json!({"requests": huge, "limits": huge}), "only cpu and memory resources are mutable at pod-level"),
    ] {
        let message = refusal(resize(resources));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn init_containers_are_resized_only_in_place() {
    let init = "  initContainers: [{name: i, image: i, resources: {requests: {cpu: 1}}}]";
    let mut old = create(PODS, &format!("{SIMPLE}{init}")).unwrap();
    let grow = |p: &mut Value| p["spec"]["initContainers"][0]["resources"]["requests"]["cpu"] = "2".into();
    let new = update(PODS, Some("resize"), &old, grow).unwrap();
    assert_eq!(new["spec"]["initContainers"][0]["resources"]["requests"]["cpu"], "2");
    old["spec"]["initContainers"][0]["resizePolicy"] =
        json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
    let message = refusal(update(PODS, Some("resize"), &old, grow));
    assert!(message.contains("RestartContainer cannot be resized"), "{message}");
}

#[test]
fn hostname_overrides_are_validated() {
    let with = |rest: &str| create(PODS, &format!("{SIMPLE}  hostnameOverride: {rest}"));
    with("a.example").unwrap();
    for (rest, expected) in [
        ("Not_A_Name", "RFC 1123 subdomain"),
        (&"a".repeat(65), "may not be more than 64 bytes"),
        ("a\n  hostNetwork: true", "when hostNetwork is true"),
        ("a\n  setHostnameAsFQDN: true", "when setHostnameAsFQDN is true"),
    ] {
        let message = refusal(with(rest));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn a_stored_pod_with_an_invalid_hostname_override_can_be_updated() {
    let mut old = create(PODS, SIMPLE).unwrap();
    old["spec"]["hostnameOverride"] = "Not_A_Name".into();
    old["metadata"]["finalizers"] = json!(["example.com/hold"]);
    update(PODS, None, &old, |p| p["metadata"]["finalizers"] = json!([])).unwrap();
    update(PODS, Some("resize"), &old, |_| {}).unwrap();
    let debugger = json!([{"name": "debug", "image": "i"}]);
    update(PODS, Some("ephemeralcontainers"), &old, |p| p["spec"]["ephemeralContainers"] = debugger.clone())
        .unwrap();
    let message = refusal(update(PODS, None, &old, |p| p["spec"]["hostnameOverride"] = "Other_Name".into()));
    assert!(message.contains("RFC 1123 subdomain"), "{message}");
}

#[test]
fn selectable_fields() {
    let mut pod = create(PODS, SIMPLE).unwrap();
    pod["spec"]["nodeName"] = "n".into();
    let r = resource(PODS);
    let fields = r.fields(&pod);
    let value = |name: &str| fields.iter().find(|(n, _)| n == name).unwrap().1.as_str();
    assert_eq!((value("spec.nodeName"), value("status.phase")), ("n", "Pending"));
    assert_eq!((value("spec.hostNetwork"), value("status.podIP")), ("false", ""));
    let aliases = api::selector::FieldSelector::parse("spec.host=n,status.podIPs=10.0.0.1").unwrap();
    r.check_field_selector(&aliases).unwrap();
    let indexed = r.index_names(aliases);
    assert_eq!(
        (indexed.required("spec.nodeName"), indexed.required("status.podIP")),
        (Some("n"), Some("10.0.0.1"))
    );
    let selector = api::selector::FieldSelector::parse("spec.foo=1").unwrap();
    let error = r.check_field_selector(&selector).unwrap_err();
    assert_eq!(error.message, "field label not supported: spec.foo");
}

#[test]
fn warnings() {
    let pod = create(
        PODS,
        "
metadata: {name: p.q}
spec:
  containers:
  - name: c
    image: i
    env: [{name: A, value: b}, {name: A, value: c}]
    ports: [{containerPort: 1}, {containerPort: 1}]
    resources: {limits: {memory: 100m}}
",
    )
    .unwrap();
    let warnings = api::writes::steps::validate_create(&resource(PODS), &pod).unwrap();
    assert_eq!(
        warnings,
        [
            "metadata.name: this is used in the Pod's hostname, which can result in surprising behavior; a DNS label is recommended: [must not contain dots]",
            "spec.containers[0].resources.limits[memory]: fractional byte value \"100m\" is invalid, must be an integer",
            "spec.containers[0].resources.requests[memory]: fractional byte value \"100m\" is invalid, must be an integer",
            "spec.containers[0].env[1]: hides previous definition of \"A\", which may be dropped when using apply",
            "spec.containers[0].ports[1]: duplicate port definition with spec.containers[0].ports[0]",
        ]
    );
}

/// Selectors of affinity terms and topology spread constraints, after the create of a pod with the labels `a: b` and
/// `c: d`.
#[test]
fn label_keys_are_merged_into_the_selector() {
    let one =
        |key: &str, operator: &str, value: &str| json!({"key": key, "operator": operator, "values": [value]});
    let cases = [
        ("labelSelector: {}, matchLabelKeys: [a, x]", json!({"matchExpressions": [one("a", "In", "b")]})),
        (
            "labelSelector: {matchLabels: {e: f}}, matchLabelKeys: [a], mismatchLabelKeys: [c]",
            json!({"matchLabels": {"e": "f"}, "matchExpressions": [one("a", "In", "b"), one("c", "NotIn", "d")]}),
        ),
        ("labelSelector: {matchLabels: {e: f}}, matchLabelKeys: [x]", json!({"matchLabels": {"e": "f"}})),
        ("namespaces: [n]", Value::Null),
    ];
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    for (term, selector) in cases {
        let term = format!("{{topologyKey: k, {term}}}");
        let rules =
            format!("{{{REQUIRED}: [{term}], {PREFERRED}: [{{weight: 1, podAffinityTerm: {term}}}]}}");
        let body = format!(
            "{{metadata: {{name: p, labels: {{a: b, c: d}}}}, spec: {{containers: [{{name: c, image: i}}], affinity: {{podAffinity: {rules}, podAntiAffinity: {rules}}}}}}}"
        );
        let pod = create(PODS, &body).unwrap();
        for kind in ["podAffinity", "podAntiAffinity"] {
            let rules = &pod["spec"]["affinity"][kind];
            assert_eq!(rules[REQUIRED][0]["labelSelector"], selector, "{term}");
            assert_eq!(rules[PREFERRED][0]["podAffinityTerm"]["labelSelector"], selector, "{term}");
        }
    }
    let spread = "{metadata: {name: p, labels: {a: b}}, spec: {containers: [{name: c, image: i}], topologySpreadConstraints: [{maxSkew: 1, topologyKey: k, whenUnsatisfiable: DoNotSchedule, labelSelector: {}, matchLabelKeys: [a]}]}}";
    let pod = create(PODS, spread).unwrap();
    let selector = &pod["spec"]["topologySpreadConstraints"][0]["labelSelector"];
    assert_eq!(*selector, json!({"matchExpressions": [one("a", "In", "b")]}));
}

#[test]
fn invalid_label_keys() {
    let at = "spec.topologySpreadConstraints[0]";
    let cases = [
        (
            "matchLabelKeys: [a]",
            ".matchLabelKeys: Forbidden: must not be specified when labelSelector is not set",
        ),
        ("labelSelector: {}, matchLabelKeys: [a b]", ".matchLabelKeys[0]: Invalid value: \"a b\""),
        (
            "labelSelector: {matchLabels: {a: z}}, matchLabelKeys: [a]",
            "[0]: Invalid value: \"a\": exists in both matchLabelKeys and labelSelector",
        ),
    ];
    for (keys, error) in cases {
        let body = format!(
            "{{metadata: {{name: p, labels: {{a: b}}}}, spec: {{containers: [{{name: c, image: i}}], topologySpreadConstraints: [{{maxSkew: 1, topologyKey: k, whenUnsatisfiable: DoNotSchedule, {keys}}}]}}}}"
        );
        let message = refusal(create(PODS, &body));
        assert!(message.contains(&format!("{at}{error}")), "{keys}: {message}");
    }
}

#[test]
fn image_volumes_get_a_pull_policy() {
    for (reference, policy) in [("i", "Always"), ("i:latest", "Always"), ("i:1", "IfNotPresent")] {
        let body = format!(
            "{{metadata: {{name: p}}, spec: {{containers: [{{name: c, image: i}}], volumes: [{{name: v, image: {{reference: '{reference}'}}}}]}}}}"
        );
        let mut pod = create(PODS, &body).unwrap();
        let image = &mut pod["spec"]["volumes"][0]["image"];
        assert_eq!(image["pullPolicy"], policy, "{reference}");
        // A pod that was stored without the field can still be updated.
        image.as_object_mut().unwrap().remove("pullPolicy");
        update(PODS, None, &pod, |p| p["metadata"]["labels"] = json!({"a": "b"})).unwrap();
    }
}

#[test]
fn sources_of_certificates_are_validated() {
    let created = |source: &str| {
        let volume = format!("{{name: v, projected: {{sources: [{source}]}}}}");
        create(
            PODS,
            &format!(
                "{{metadata: {{name: p}}, spec: {{containers: [{{name: c, image: i}}], volumes: [{volume}]}}}}"
            ),
        )
    };
    let certificate =
        |fields: &str| format!("podCertificate: {{signerName: a.b/c, keyType: ED25519, {fields}}}");
    created(&certificate("keyPath: k, certificateChainPath: c")).unwrap();
    created("clusterTrustBundle: {name: 'a.b:c:d', path: ca}").unwrap();
    for (source, expected) in [
        ("clusterTrustBundle: {path: ca}", "either name or signerName must be specified"),
        ("clusterTrustBundle: {name: a, signerName: a.b/c, path: ca}", "only one of name and signerName"),
        ("clusterTrustBundle: {name: a, labelSelector: {}, path: ca}", "labelSelector must be unset"),
        ("clusterTrustBundle: {name: a, path: ../ca}", "must not contain '..'"),
        (&certificate("keyPath: /k"), "must be a relative path"),
        (&certificate("keyPath: k, certificateChainPath: k"), "conflicting duplicate paths"),
        (&certificate("maxExpirationSeconds: 3600"), "specify at least one of"),
        (&certificate("keyPath: k, maxExpirationSeconds: 60"), "must be >= 3600"),
        (&certificate("keyPath: k, maxExpirationSeconds: 7862401"), "must be <= 7862400"),
    ] {
        let message = refusal(created(source));
        assert!(message.contains(expected), "{source}: {message}");
    }
}
