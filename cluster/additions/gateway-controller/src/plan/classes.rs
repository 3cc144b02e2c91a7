//! GatewayClasses.

use super::{
    objects::{GROUP, Kind, Snapshot, name},
    status::{Condition, Problem, StatusUpdate, problem, render},
};
use api::well_known::BUILT_IN_GATEWAY;
use kube::api::DynamicObject;
use serde_json::{Value, json};

/// Name of the class that the controller creates.
const DEFAULT: &str = "trireme";

/// Features of Gateway API that its conformance tests check, sorted.
const FEATURES: &str = "BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway \
    GatewayAddressEmpty GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation \
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation \
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructurePropagation GatewayPort8080 \
    GatewayStaticAddresses HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode \
    HTTPRoute308RedirectStatusCode HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket \
    HTTPRouteBackendRequestHeaderModification HTTPRouteBackendTimeout HTTPRouteCORS \
    HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching HTTPRouteNamedRouteRule \
    HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect \
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors \
    HTTPRouteRequestPercentageMirror HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification HTTPRouteRetry \
    HTTPRouteRetryBackendTimeout HTTPRouteRetryConnectionError HTTPRouteSchemeRedirect ReferenceGrant TCPRoute \
    TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute";

pub fn is_own(class: &DynamicObject) -> bool {
    class.data["spec"]["controllerName"] == BUILT_IN_GATEWAY
}

/// Returns the class of a Gateway, if it exists.
pub fn of_gateway<'a>(snapshot: &'a Snapshot, gateway: &DynamicObject) -> Option<&'a DynamicObject> {
    let mut classes = snapshot.custom.get(&Kind::Class)?.iter().map(|class| &**class);
    classes.find(|class| gateway.data["spec"]["gatewayClassName"] == name(&class.metadata))
}

pub fn refusal(class: &DynamicObject) -> Option<Problem> {
    let message = "parametersRef of the GatewayClass is not supported: change the Deployment and the Service of a Gateway";
    (!class.data["spec"]["parametersRef"].is_null()).then(|| problem("InvalidParameters", message))
}

/// Returns the class to create if Gateway API is installed, no class names this controller, and the name is free.
pub fn missing(snapshot: &Snapshot) -> Option<Value> {
    let classes = snapshot.custom.get(&Kind::Class)?;
    let is_needed = !classes.iter().any(|class| is_own(class) || name(&class.metadata) == DEFAULT);
    is_needed.then(|| {
        json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "GatewayClass", "metadata": {"name": DEFAULT},
            "spec": {"controllerName": BUILT_IN_GATEWAY},
        })
    })
}

pub fn statuses(snapshot: &Snapshot) -> impl Iterator<Item = StatusUpdate> {
    snapshot.oldest_first(Kind::Class).into_iter().filter(|class| is_own(class)).filter_map(|class| {
        let conditions = [Condition::unless("Accepted", refusal(class).as_ref())];
        let status = json!({
            "conditions": render(&conditions, &class.data["status"]["conditions"], class, snapshot.now),
            "supportedFeatures": FEATURES.split_whitespace().map(|name| json!({"name": name})).collect::<Vec<_>>(),
        });
        StatusUpdate::new(Kind::Class, class, status)
    })
}
