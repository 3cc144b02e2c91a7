//! The supported fields of Gateway API. Any other field is reported: see [`parse`].

use kube::api::DynamicObject;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;
use std::collections::BTreeMap;

macro_rules! specs {
    ($($name:ident { $($field:ident: $type:ty),* $(,)? })*) => {$(
        #[derive(Default, Serialize, Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        pub struct $name { $(pub $field: $type),* }
    )*};
}

specs! {
    Reference { group: Option<String>, kind: Option<String>, namespace: Option<String>, name: String }

    Gateway {
        gateway_class_name: String, listeners: Vec<Listener>, addresses: Vec<Address>,
        infrastructure: Infrastructure, tls: GatewayTls,
    }
    Address { r#type: Option<String>, value: String }
    Infrastructure {
        labels: BTreeMap<String, String>, annotations: BTreeMap<String, String>, parameters_ref: Option<Reference>,
    }
    GatewayTls { backend: BackendIdentity, frontend: Frontend }
    BackendIdentity { client_certificate_ref: Option<Reference> }
    Frontend { default: FrontendTls, per_port: Vec<PortTls> }
    PortTls { port: u16, tls: FrontendTls }
    FrontendTls { validation: Option<ClientValidation> }
    ClientValidation { ca_certificate_refs: Vec<Reference>, mode: String }
    Listener {
        name: String, hostname: String, port: u16, protocol: String, tls: ListenerTls, allowed_routes: AllowedRoutes,
    }
    ListenerTls { mode: String, certificate_refs: Vec<Reference> }
    AllowedRoutes { namespaces: AllowedNamespaces, kinds: Vec<RouteKind> }
    AllowedNamespaces { from: String, selector: Value }
    RouteKind { group: Option<String>, kind: String }

    Route { parent_refs: Vec<Value>, hostnames: Vec<String>, rules: Vec<Rule> }
    Rule {
        name: String, matches: Vec<Match>, filters: Vec<Filter>, backend_refs: Vec<Backend>, timeouts: Timeouts,
        retry: Option<Retry>, session_persistence: Option<Session>,
    }
    // `method` is a string in HTTPRoutes and an object in GRPCRoutes.
    Match { path: Option<PathMatch>, method: Value, headers: Vec<ValueMatch>, query_params: Vec<ValueMatch> }
    PathMatch { r#type: Option<String>, value: Option<String> }
    ValueMatch { r#type: Option<String>, name: String, value: String }
    Backend {
        group: Option<String>, kind: Option<String>, namespace: Option<String>, name: String, port: Option<u16>,
        weight: Option<u32>, filters: Vec<Filter>,
    }
    Timeouts { request: Option<String>, backend_request: Option<String> }
    Retry { attempts: Option<u32>, codes: Vec<u16>, backoff: Option<String> }
    Session {
        session_name: Option<String>, absolute_timeout: Option<String>, r#type: Option<String>, cookie_config: Cookie,
    }
    Cookie { lifetime_type: String }

    Filter {
        r#type: String, request_header_modifier: Headers, response_header_modifier: Headers,
        request_redirect: Redirect, url_rewrite: Rewrite, request_mirror: Mirror, cors: Cors, external_auth: Auth,
        extension_ref: Reference,
    }
    Headers { set: Vec<Header>, add: Vec<Header>, remove: Vec<String> }
    Header { name: String, value: String }
    Redirect {
        scheme: Option<String>, hostname: Option<String>, port: Option<u16>, path: Option<PathChange>,
        status_code: Option<u16>,
    }
    Rewrite { hostname: Option<String>, path: Option<PathChange> }
    PathChange { r#type: String, replace_full_path: String, replace_prefix_match: String }
    Mirror { backend_ref: Backend, percent: Option<u32>, fraction: Option<Fraction> }
    Fraction { numerator: u32, denominator: Option<u32> }
    Cors {
        allow_origins: Vec<String>, allow_methods: Vec<String>, allow_headers: Vec<String>,
        expose_headers: Vec<String>, allow_credentials: bool, max_age: Option<u32>,
    }
    Auth { protocol: String, backend_ref: Backend, http: HttpAuth, forward_body: ForwardBody }
    HttpAuth { path: String, allowed_headers: Vec<String>, allowed_response_headers: Vec<String> }
    ForwardBody { max_size: u32 }

    BackendTls { target_refs: Vec<Target>, validation: Validation }
    Target { group: String, kind: String, name: String, section_name: Option<String> }
    AltName { r#type: String, hostname: String, uri: String }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Validation {
    pub hostname: String,
    pub ca_certificate_refs: Vec<Reference>,
    #[serde(rename = "wellKnownCACertificates")]
    pub well_known: Option<String>,
    pub subject_alt_names: Vec<AltName>,
}

/// The `spec` of an object.
pub struct Parsed<T> {
    /// Empty if it cannot be decoded.
    pub spec: T,
    /// Why it cannot be decoded.
    pub error: Option<String>,
    /// Paths of its fields that `T` lacks.
    pub ignored: Vec<String>,
}

pub fn parse<T: DeserializeOwned + Serialize + Default>(object: &DynamicObject) -> Parsed<T> {
    let given = &object.data["spec"];
    match T::deserialize(given) {
        Ok(spec) => {
            let mut ignored = Vec::new();
            find_missing(given, &serde_json::to_value(&spec).unwrap_or_default(), "spec", &mut ignored);
            Parsed { spec, error: None, ignored }
        }
        Err(error) => {
            Parsed { spec: T::default(), error: Some(format!("spec: {error}")), ignored: Vec::new() }
        }
    }
}

fn find_missing(given: &Value, known: &Value, path: &str, missing: &mut Vec<String>) {
    match given {
        Value::Object(fields) => {
            for (name, value) in fields {
                match known.get(name) {
                    Some(known) => find_missing(value, known, &format!("{path}.{name}"), missing),
                    None => missing.push(format!("{path}.{name}")),
                }
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                find_missing(item, &known[index], &format!("{path}[{index}]"), missing);
            }
        }
        _ => {}
    }
}
