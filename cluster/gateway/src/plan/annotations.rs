//! Reads the annotations of an Ingress, and reports those that are invalid or were not read.

use kube::api::ObjectMeta;
use std::collections::BTreeMap;

pub const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Parts of the prefixes of annotations that configure Ingress controllers.
const CONTROLLERS: [&str; 10] = [
    "ingress.kubernetes.io",
    "nginx.org",
    "nginx.com",
    "haproxy",
    "konghq.com",
    "projectcontour.io",
    "ingress.cilium.io",
    "apisix.apache.org",
    "ingress.pomerium.io",
    "higress.io",
];
/// Parts of the names of annotations that restrict access, or may do so.
const RESTRICTIONS: [&str; 21] = [
    "auth",
    "snippet",
    "whitelist",
    "allowlist",
    "allow-list",
    "blacklist",
    "blocklist",
    "denylist",
    "deny-list",
    "source-range",
    "cidrs",
    "middlewares",
    "plugin",
    "polic",
    "modsecurity",
    "owasp",
    "waf",
    "jwt",
    "ssl-verify",
    "ssl-secret",
    "tls.options",
];
/// Annotations with such names that restrict nothing.
const HARMLESS: [&str; 4] = ["auth-cache-", "auth-keepalive", "auth-realm", "auth-always-set-cookie"];

pub struct Annotations<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    /// Reasons and messages of events.
    pub warnings: Vec<(&'static str, String)>,
    /// True if an access restriction is unsupported: requests are refused.
    pub is_closed: bool,
}

impl<'a> Annotations<'a> {
    pub fn new(metadata: &'a ObjectMeta) -> Self {
        let all = metadata.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.trim()));
        Self { unread: all.collect(), warnings: Vec::new(), is_closed: false }
    }

    /// Reads an annotation of ingress-nginx. An invalid one is reported.
    pub fn read<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        let key = format!("{NGINX}{name}");
        let value = self.unread.remove(key.as_str())?;
        parse(value).map_err(|error| self.report(&key, &format!("is invalid: {error}"))).ok()
    }

    pub fn text(&mut self, name: &str) -> Option<&'a str> {
        self.read(name, Ok)
    }

    pub fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, |value| match value {
            "true" | "True" | "TRUE" | "1" => Ok(true),
            "false" | "False" | "FALSE" | "0" => Ok(false),
            _ => Err(format!("{value:?} is neither true nor false")),
        })
    }

    pub fn number(&mut self, name: &str) -> Option<u32> {
        self.read(name, |value| value.parse().map_err(|_| format!("{value:?} is not a number")))
    }

    /// Reports the annotations of Ingress controllers that were not read.
    pub fn report_unread(&mut self) {
        for (key, value) in std::mem::take(&mut self.unread) {
            let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
            if key == "kubernetes.io/ingress.allow-http" && value == "false" {
                self.close(key, "is not supported");
            } else if !CONTROLLERS.iter().any(|part| prefix.contains(part)) {
            } else if matches!(value, "false" | "off") {
                self.ignore(key, "is not supported");
            } else {
                self.report(key, "is not supported");
            }
        }
    }

    fn report(&mut self, key: &str, why: &str) {
        let name = key.rsplit('/').next().unwrap_or(key);
        if RESTRICTIONS.iter().any(|part| name.contains(part))
            && !HARMLESS.iter().any(|part| name.starts_with(part))
        {
            self.close(key, why);
        } else {
            self.ignore(key, why);
        }
    }

    fn ignore(&mut self, key: &str, why: &str) {
        self.warnings.push(("AnnotationIgnored", format!("The annotation {key} {why}. It has no effect")));
    }

    pub fn close(&mut self, key: &str, why: &str) {
        self.is_closed = true;
        let message = format!("The annotation {key} {why}. It may restrict access, so all requests get 503");
        self.warnings.push(("RequestsRefused", message));
    }
}
