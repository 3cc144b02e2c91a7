//! Statuses and workloads of Gateway API.

use super::objects::Objects;
use crate::plan::{Kind, needs};
use serde_json::{Value, json};

const GATEWAY: &str = "
{kind: Gateway, name: gw, spec: {gatewayClassName: trireme, listeners: [
  {name: web, port: 80, protocol: HTTP, hostname: '*.example.com',
   allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {open: 'yes'}}}}}]}}
{kind: Namespace, name: app, labels: {open: 'yes'}}
{kind: Service, name: web, spec: {ports: [{port: 80}]}}
{kind: Service, name: web, namespace: other, spec: {ports: [{port: 80}]}}
{kind: Service, name: outside, spec: {type: ExternalName, externalName: example.com, ports: [{port: 80}]}}";

const RUNNING: &str = "
{kind: Service, name: gw-trireme, labels: {trireme.io/gateway: gw-trireme},
 status: {loadBalancer: {ingress: [{ip: '2001:db8::1'}]}}}
{kind: Deployment, name: gw-trireme, labels: {trireme.io/gateway: gw-trireme}, status: {availableReplicas: 1}}";

fn status(objects: &Objects, kind: Kind) -> Value {
    let statuses = objects.plan().statuses;
    statuses.into_iter().rfind(|update| update.kind == kind).map(|update| update.status).unwrap_or_default()
}

/// Returns the conditions that report a problem, as `TYPE:REASON`.
fn problems(owner: &Value) -> String {
    let conditions = owner["conditions"].as_array().unwrap().iter().filter(|c| c["type"] != c["reason"]);
    conditions
        .map(|c| format!("{}:{}", c["type"], c["reason"]).replace('"', ""))
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn routes_report_their_problems() {
    let grant = |from: &str| {
        format!(
            "{{kind: ReferenceGrant, name: g, namespace: other, spec: {{to: [{{group: '', kind: Service}}],
              from: [{{group: gateway.networking.k8s.io, kind: {from}, namespace: app}}]}}}}"
        )
    };
    let other = "rules: [{backendRefs: [{name: web, namespace: other, port: 80}]}]";
    let bad_regex = "{matches: [{path: {type: RegularExpression, value: 'a)(b'}}]}";
    let framing = "{type: RequestHeaderModifier, requestHeaderModifier: {remove: [Content-Length]}}";
    for (spec, more, expected) in [
        ("rules: [{backendRefs: [{name: web, port: 80}]}]", "", ""),
        ("hostnames: [example.org]", "", "Accepted:NoMatchingListenerHostname"),
        ("rules: []", "{kind: Namespace, name: app}", "Accepted:NotAllowedByListeners"),
        ("rules: [{backendRefs: [{name: none, port: 80}]}]", "", "ResolvedRefs:BackendNotFound"),
        ("rules: [{backendRefs: [{name: web, port: 81}]}]", "", "ResolvedRefs:BackendNotFound"),
        ("rules: [{backendRefs: [{name: web, kind: Bucket}]}]", "", "ResolvedRefs:InvalidKind"),
        ("rules: [{backendRefs: [{name: outside, port: 80}]}]", "", "ResolvedRefs:InvalidKind"),
        (other, "", "ResolvedRefs:RefNotPermitted"),
        (other, &grant("GRPCRoute"), "ResolvedRefs:RefNotPermitted"),
        (other, &grant("HTTPRoute"), ""),
        (&format!("rules: [{bad_regex}]"), "", "Accepted:UnsupportedValue"),
        (&format!("rules: [{bad_regex}, {{}}]"), "", "PartiallyInvalid:UnsupportedValue"),
        (&format!("rules: [{{filters: [{framing}]}}]"), "", "Accepted:UnsupportedValue"),
        (
            "rules: [{filters: [{type: ExtensionRef}]}]",
            "",
            "Accepted:UnsupportedValue ResolvedRefs:InvalidKind",
        ),
        ("rules: [{timeouts: {idle: 1s}}]", "", "trireme.io/FieldsIgnored:UnsupportedField"),
        ("rules: 7", "", "Accepted:UnsupportedValue"),
    ] {
        let route = format!("{{kind: HTTPRoute, name: r, spec: {{parentRefs: [{{name: gw}}], {spec}}}}}");
        let status = status(&Objects::new(GATEWAY).with(more).with(&route), Kind::Http);
        assert_eq!(problems(&status["parents"][0]), expected, "{spec} {more}");
    }
}

#[test]
fn listeners_report_their_problems() {
    let https = |reference: &str| {
        format!("{{name: a, port: 443, protocol: HTTPS, tls: {{certificateRefs: [{reference}]}}}}")
    };
    let conflict = "Accepted:PortUnavailable Programmed:Invalid Conflicted";
    for (listeners, expected) in [
        (https("{name: tls}"), String::new()),
        (https("{name: none}"), "ResolvedRefs:InvalidCertificateRef Programmed:Invalid".into()),
        (https("{name: empty}"), "ResolvedRefs:InvalidCertificateRef Programmed:Invalid".into()),
        (https("{name: tls, namespace: other}"), "ResolvedRefs:RefNotPermitted Programmed:Invalid".into()),
        (
            "{name: a, port: 80, protocol: SCTP}".into(),
            "Accepted:UnsupportedProtocol Programmed:Invalid".into(),
        ),
        (
            "{name: a, port: 10254, protocol: TCP}".into(),
            "Accepted:PortUnavailable Programmed:Invalid".into(),
        ),
        ("{name: a, port: 80, protocol: TCP}, {name: b, port: 80, protocol: UDP}".into(), String::new()),
        (
            "{name: a, port: 80, protocol: TCP}, {name: b, port: 80, protocol: HTTP}".into(),
            format!("{conflict}:ProtocolConflict"),
        ),
        (
            https("{name: tls}") + ", {name: b, port: 443, protocol: TLS}",
            format!("{conflict}:HostnameConflict"),
        ),
        (
            "{name: a, port: 80, protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}]}}".into(),
            "ResolvedRefs:InvalidRouteKinds".into(),
        ),
    ] {
        let gateway = format!(
            "{{kind: Gateway, name: gw, spec: {{gatewayClassName: trireme, listeners: [{listeners}]}}}}"
        );
        let objects = Objects::new(RUNNING).with(&gateway).with("{kind: Secret, name: empty}");
        let objects = objects.certificate("app", "tls", "a.test").certificate("other", "tls", "a.test");
        assert_eq!(problems(&status(&objects, Kind::Gateway)["listeners"][0]), expected, "{listeners}");
    }
}

#[test]
fn a_gateway_is_programmed_when_its_proxy_runs_at_its_address() {
    let unavailable = "{kind: Deployment, name: gw-trireme, labels: {trireme.io/gateway: gw-trireme}}";
    let internal = "{kind: Service, name: gw-trireme, labels: {trireme.io/gateway: gw-trireme},
        spec: {type: ClusterIP, clusterIPs: [10.96.0.9]}}";
    for (spec, more, expected) in [
        ("", "", ""),
        ("", unavailable, "Programmed:Pending"),
        ("", "{kind: Service, name: gw-trireme}", "Programmed:AddressNotAssigned"),
        ("addresses: [{value: '2001:db8:0::1'}],", "", ""),
        ("addresses: [{value: 192.0.2.1}],", "", "Programmed:AddressNotAssigned"),
        ("addresses: [{type: Hostname, value: a}],", "", "Accepted:UnsupportedAddress Programmed:Invalid"),
        ("infrastructure: {parametersRef: {name: a}},", "", "Accepted:InvalidParameters Programmed:Invalid"),
        ("", internal, ""),
        ("addresses: [{value: 192.0.2.1}],", internal, "Programmed:AddressNotAssigned"),
        (
            "infrastructure: {annotations: {trireme.io/service-type: internal}},",
            "",
            "Accepted:InvalidParameters Programmed:Invalid",
        ),
        ("allowedListeners: {},", "", "trireme.io/FieldsIgnored:UnsupportedField"),
    ] {
        let listeners = "listeners: [{name: a, port: 80, protocol: HTTP}]";
        let gateway =
            format!("{{kind: Gateway, name: gw, spec: {{gatewayClassName: trireme, {spec} {listeners}}}}}");
        let objects = Objects::new(RUNNING).with(&gateway).with(more);
        assert_eq!(problems(&status(&objects, Kind::Gateway)), expected, "{spec} {more}");
    }
}

#[test]
fn a_second_plan_changes_nothing_and_keeps_the_entries_of_other_controllers() {
    let mut objects = Objects::new(GATEWAY).with(RUNNING).with(
        "{kind: HTTPRoute, name: r, spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: web, port: 80}]}]},
          status: {parents: [{controllerName: example.com/other}]}}",
    );
    let first = objects.plan();
    assert_eq!(first.statuses.len(), 3);
    for update in &first.statuses {
        let object = objects.0.iter_mut().find(|object| object["kind"] == update.kind.name()).unwrap();
        object["status"] = update.status.clone();
    }
    let parents = &objects.0.last().unwrap()["status"]["parents"];
    assert_eq!(
        (&parents[0]["controllerName"], problems(&parents[1])),
        (&json!("example.com/other"), String::new())
    );
    let mut later = objects.snapshot();
    later.now += jiff::SignedDuration::from_hours(1);
    let second = crate::plan::plan(&later, &objects.lookup());
    assert_eq!(second.statuses.len(), 0);
    assert_eq!(second.files[0].as_ref().unwrap().routes, first.files[0].as_ref().unwrap().routes);
}

#[test]
fn a_proxy_outlives_its_class_but_not_a_change_of_the_controller() {
    let mut objects = Objects::new(GATEWAY).with(RUNNING);
    objects.0.retain(|object| object["kind"] != "GatewayClass");
    let plan = objects.plan();
    assert_eq!((plan.workloads.len(), plan.removals.len(), plan.new_class.is_some()), (1, 0, true));
    let objects =
        objects.with("{kind: GatewayClass, name: trireme, spec: {controllerName: example.com/other}}");
    let plan = objects.plan();
    assert_eq!((plan.workloads.len(), plan.removals.len(), plan.new_class.is_some()), (0, 1, false));
    assert_eq!((plan.statuses.len(), needs(&objects.snapshot(), &objects.lookup())), (0, (false, false)));
}

#[test]
fn of_two_policies_for_a_service_the_older_one_applies() {
    let policy = |name: &str, ca: &str| {
        format!(
            "{{kind: BackendTLSPolicy, name: {name}, spec: {{targetRefs: [{{group: '', kind: Service, name: web}}],
              validation: {{hostname: {name}.test, caCertificateRefs: [{{kind: Secret, name: {ca}}}]}}}}}}"
        )
    };
    let route = "{kind: HTTPRoute, name: r, spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: web, port: 80}]}]}}";
    let base = Objects::new(GATEWAY).with(route).certificate("app", "ca", "ca.test");
    let both = base.clone().with(&policy("old", "ca")).with(&policy("new", "ca"));
    assert_eq!(problems(&status(&both, Kind::BackendTls)["ancestors"][0]), "Accepted:Conflicted");
    assert_eq!(both.plan().workloads[0].config.upstreams[0].tls.as_ref().unwrap().server_name, "old.test");
    let invalid = base.with(&policy("old", "none"));
    let expected = "Accepted:NoValidCACertificate ResolvedRefs:InvalidCACertificateRef";
    assert_eq!(problems(&status(&invalid, Kind::BackendTls)["ancestors"][0]), expected);
    assert!(invalid.plan().workloads[0].config.upstreams.is_empty(), "no fallback to plain text");
}
