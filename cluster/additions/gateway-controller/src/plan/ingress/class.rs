//! The settings of an IngressClass. They have the keys of ingress-nginx's ConfigMap.

use super::{
    annotations::{Annotations, Effect, Values, boolean, list, number},
    sharing::Permissions,
    snippets,
};
use crate::plan::filters::changeable;
use api::annotations::{ALLOW_AUTH_SERVERS, SHARE_HOSTS_WITH};
use gateway::{
    certificates::Certificate,
    config::{self, Gzip, HeaderTemplates},
    text::{Name, Value, quoted},
};
use ipnet::IpNet;
use kube::api::ObjectMeta;
use std::{net::IpAddr, sync::Arc};

/// Keys that are defaults for the annotations of the same name. So are those that begin with `global-auth-`.
const DEFAULTS: &str = "ssl-redirect force-ssl-redirect whitelist-source-range denylist-source-range proxy-body-size \
    proxy-connect-timeout proxy-read-timeout proxy-next-upstream proxy-next-upstream-tries proxy-next-upstream-timeout \
    upstream-hash-by proxy-request-buffering proxy-redirect-from proxy-redirect-to";
const HSTS_SECONDS: u32 = 31_536_000;
const GZIP_TYPES: &str = "application/atom+xml application/javascript application/json application/rss+xml \
    application/vnd.ms-fontobject application/x-font-ttf application/x-javascript application/x-web-app-manifest+json \
    application/xhtml+xml application/xml font/opentype image/svg+xml image/x-icon text/css text/javascript text/plain \
    text/x-component";

#[derive(Default)]
pub struct Class {
    pub settings: config::Settings,
    pub defaults: Values,
    /// True if its own settings may restrict access, and are not supported.
    pub is_closed: bool,
    /// Unless it is set, hosts are reserved.
    pub reserves_hosts: Option<bool>,
    /// From the annotations of the IngressClass.
    pub shared_hosts: Permissions,
    pub auth_servers: Permissions,
    pub allows_other_namespaces: bool,
    pub certificate: Option<Arc<Certificate>>,
    pub blocked: Vec<IpNet>,
    /// For too many connections, and too many requests.
    pub limit_statuses: [u16; 2],
    /// Beginnings of the paths that need no authentication.
    pub public_paths: Vec<String>,
    pub headers: HeaderTemplates,
}

pub fn is_default(key: &str) -> bool {
    key.starts_with("global-auth-") || DEFAULTS.split_whitespace().any(|name| name == key)
}

pub fn ranges(text: &str) -> Result<Vec<IpNet>, String> {
    let range = |text: &str| {
        let range = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
        range.map_err(|_| format!("{} is neither an address nor a CIDR", quoted(text)))
    };
    let all: Vec<_> = list(text).map(range).collect::<Result<_, _>>()?;
    if all.is_empty() { Err("it lists no address".into()) } else { Ok(all) }
}

pub fn error_status(text: &str) -> Result<u16, String> {
    let status = text.parse().ok().filter(|status| (400..600).contains(status));
    status.ok_or_else(|| format!("{} is not a status from 400 to 599", quoted(text)))
}

impl Class {
    /// Reads the annotations of the IngressClass.
    pub fn read_permissions(&mut self, metadata: &ObjectMeta) {
        self.shared_hosts = Permissions::read(metadata, SHARE_HOSTS_WITH);
        self.auth_servers = Permissions::read(metadata, ALLOW_AUTH_SERVERS);
    }

    /// Returns whether it has restrictions that some Ingresses may lift.
    pub fn has_restrictions(&self) -> bool {
        self.defaults.keys().any(|key| key.ends_with("source-range") || key == "global-auth-url")
    }

    /// Leaves the defaults of annotations unread.
    pub fn read(a: &mut Annotations<'_>, data: &Values) -> Self {
        let lookup = a.scope.lookup;
        let defaults = data.iter().filter(|(key, _)| is_default(key));
        let defaults = defaults.map(|(key, value)| (key.clone(), value.trim().to_owned()));
        let mut headers = HeaderTemplates {
            request: a.config_map("proxy-set-headers", snippets::headers::from_values).unwrap_or_default(),
            response: a.config_map("add-headers", snippets::headers::from_values).unwrap_or_default(),
            ..HeaderTemplates::default()
        };
        let hidden = |text| {
            list(text).map(|name| Ok((changeable(name)?, String::new()))).collect::<Result<Vec<_>, String>>()
        };
        headers.response.extend(a.read("hide-headers", hidden).unwrap_or_default());
        for name in ["http-snippet", "server-snippet", "location-snippet"] {
            if a.peek(name).is_some_and(snippets::is_needless) {
                a.read(name, Ok);
                a.record(name, Effect::Ignored, "only tunes nginx".into());
            }
        }
        let public_paths = a.read("no-auth-locations", Ok).unwrap_or("/.well-known/acme-challenge");
        Self {
            settings: settings(a),
            defaults: defaults.filter(|(_, value)| !value.is_empty()).collect(),
            is_closed: false,
            reserves_hosts: a.require("reserve-hosts", boolean),
            shared_hosts: Permissions::default(),
            auth_servers: Permissions::default(),
            allows_other_namespaces: a.flag("allow-cross-namespace-resources").unwrap_or(false),
            certificate: a
                .secret("default-ssl-certificate", Effect::Ignored, |secret| lookup.certificate(secret)),
            blocked: a.require("block-cidrs", ranges).unwrap_or_default(),
            limit_statuses: ["limit-conn-status-code", "limit-req-status-code"]
                .map(|name| a.read(name, error_status).unwrap_or(503)),
            public_paths: list(public_paths).map(str::to_owned).collect(),
            headers,
        }
    }
}

fn settings(a: &mut Annotations<'_>) -> config::Settings {
    // With a wrong client address, lists of addresses would admit the wrong clients.
    let [has_proxy_protocol, keeps_forwarded_headers, has_real_ip] =
        ["use-proxy-protocol", "use-forwarded-headers", "enable-real-ip"]
            .map(|name| a.require(name, boolean).unwrap_or(false));
    let trusted = a.require("proxy-real-ip-cidr", ranges).or_else(|| ranges("0.0.0.0/0, ::/0").ok());
    let header = a.require("forwarded-for-header", Name::new).or_else(|| Name::new("x-forwarded-for").ok());
    config::Settings {
        trusted: trusted
            .filter(|_| has_proxy_protocol || keeps_forwarded_headers || has_real_ip)
            .unwrap_or_default(),
        has_proxy_protocol,
        client_header: header.filter(|_| !has_proxy_protocol),
        keeps_forwarded_headers,
        extends_forwarded_for: a.flag("compute-full-forwarded-for").unwrap_or(false),
        allows_underscores: a.flag("enable-underscores-in-headers").unwrap_or(false),
        hsts: hsts(a),
        gzip: gzip(a),
    }
}

fn hsts(a: &mut Annotations<'_>) -> Option<Value> {
    let mut policy = format!("max-age={}", a.read("hsts-max-age", number).unwrap_or(HSTS_SECONDS));
    policy.extend(a.flag("hsts-include-subdomains").unwrap_or(true).then_some("; includeSubDomains"));
    policy.extend(a.flag("hsts-preload").unwrap_or(false).then_some("; preload"));
    Value::new(&policy).ok().filter(|_| a.flag("hsts").unwrap_or(true))
}

fn gzip(a: &mut Annotations<'_>) -> Option<Gzip> {
    let level = |text| {
        number(text).ok().filter(|level| (1..=9).contains(level)).ok_or("it must be 1 to 9".to_owned())
    };
    let types = a.read("gzip-types", Ok).unwrap_or(GZIP_TYPES).split_whitespace().chain(["text/html"]);
    let gzip = Gzip {
        level: a.read("gzip-level", level).unwrap_or(1),
        least_bytes: a.read("gzip-min-length", number).unwrap_or(256).into(),
        types: types.map(str::to_owned).collect(),
    };
    a.flag("use-gzip").unwrap_or(false).then_some(gzip)
}
