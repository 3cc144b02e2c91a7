//! Decides whether an annotation that has no effect here may be ignored.

pub const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Parts of the prefixes of annotations that configure other Ingress controllers.
const CONTROLLERS: &str = "ingress.kubernetes.io nginx.org nginx.com haproxy konghq.com projectcontour.io \
    contour.heptio.com ingress.cilium.io apisix.apache.org pomerium.io higress.io mse.ingress zalando.org traefik \
    ingress.citrix.com f5.com ngrok.com bunkerweb.io tailscale.com networking.gke.io ingress.gcp.kubernetes.io \
    ingress.bluemix.net oci-native-ingress ako.vmware.com";
/// Parts of names that restrict access, or may do so.
const RESTRICTIONS: &str = "auth snippet whitelist allowlist allow-list allowed blacklist blocklist block- denylist \
    deny source-range cidr middleware plugin polic modsecurity owasp waf jwt ssl-verify ssl-secret tls.options";
/// Beginnings of names of ingress-nginx that have such a part, but restrict nothing.
const HARMLESS_IN_NGINX: &str = "auth-cache- auth-keepalive auth-realm auth-secret-type auth-signin auth-method auth-response-headers \
    auth-request-redirect auth-always-set-cookie auth-tls-pass auth-tls-verify-depth auth-tls-error-page global-auth-cache- \
    proxy-ssl-verify-depth allow-snippet-annotations annotation-value-word-blocklist nginx-status- \
    enable-auth-access-log global-allowed-response-headers global-rate-limit";
/// Parts of the names of other controllers that only tune them. Any other name may restrict access.
const TUNING: &str = "timeout buffer body-size cors cookie affinity sticky session load-balanc lb- keepalive keep-alive \
    retr health check log trac metrics compress gzip websocket http2 priority hsts redirect limit target-type \
    certificate-arn certresolver tls.domains group. tags preserve-host pass-host";
/// Parts of names that restrict access when they are off.
const PERMISSIONS: &str = "allow public anonymous expose funnel enabled";
/// Annotations that report a state instead of setting one.
const STATUS: &str =
    "backends forwarding-rule https-forwarding-rule target-proxy https-target-proxy url-map ssl-cert";
/// The annotations of ingress-nginx that may restrict access.
const RESTRICTING_IN_NGINX: &str = "allowlist-source-range whitelist-source-range denylist-source-range auth-url auth-type \
    auth-secret auth-snippet auth-proxy-set-headers auth-tls-secret auth-tls-verify-client auth-tls-match-cn \
    configuration-snippet server-snippet stream-snippet enable-modsecurity enable-owasp-core-rules modsecurity-snippet \
    modsecurity-transaction-id proxy-ssl-secret proxy-ssl-verify";
/// A name with at most this many other characters is taken for a misspelling.
const MISSPELLING: usize = 2;

pub enum Judgement {
    /// It does not configure an Ingress controller.
    Unrelated,
    Harmless,
    /// Its meaning is that plain HTTP is not served.
    RequiresTls,
    MayRestrict,
}

fn any(words: &str, test: impl Fn(&str) -> bool) -> bool {
    words.split_whitespace().any(test)
}

/// Returns the restricting annotation of ingress-nginx that a name without its prefix is, or misspells. ingress-nginx ignores
/// all unknown names, and charts have snippets under such names.
pub fn restricting_annotation(name: &str, value: &str) -> Option<&'static str> {
    let is_misspelled = |known: &&str| {
        let may_be_near = !known.ends_with("snippet") && known.len().abs_diff(name.len()) <= MISSPELLING;
        may_be_near && strsim::levenshtein(known, name) <= MISSPELLING
    };
    let mut all = RESTRICTING_IN_NGINX.split_whitespace();
    let found = all.clone().find(|known| *known == name).or_else(|| all.find(is_misspelled));
    found.filter(|_| !matches!(value, "false" | "off"))
}

/// Judges a key of ingress-nginx's ConfigMap, or an annotation with its former prefix. `name` has no prefix.
pub fn nginx_may_restrict(name: &str, value: &str) -> bool {
    any(RESTRICTIONS, |part| name.contains(part))
        && !any(HARMLESS_IN_NGINX, |start| name.starts_with(start))
        && !matches!(value, "false" | "off")
}

pub fn judge(key: &str, value: &str) -> Judgement {
    let (prefix, name) = key.split_once('/').unwrap_or(("", key));
    let restricts_if = |condition| if condition { Judgement::MayRestrict } else { Judgement::Harmless };
    match (name, value) {
        _ if key.starts_with(NGINX) => restricts_if(restricting_annotation(name, value).is_some()),
        ("ingress.allow-http", "false") if prefix == "kubernetes.io" => Judgement::RequiresTls,
        _ if !any(CONTROLLERS, |part| prefix.contains(part)) => Judgement::Unrelated,
        ("router.entrypoints", "websecure" | "https")
        | ("protocols", "https")
        | ("router.tls" | "force-ssl-redirect" | "force-https" | "redirect-to-https", "true") => {
            Judgement::RequiresTls
        }
        // Other entry points may be private.
        ("router.entrypoints" | "protocols", _) => {
            restricts_if(!value.split(',').any(|name| matches!(name.trim(), "web" | "http")))
        }
        ("scheme", "internet-facing") => Judgement::Harmless,
        (_, "false" | "off") => restricts_if(any(PERMISSIONS, |part| name.contains(part))),
        _ if any(STATUS, |status| name == status) => Judgement::Unrelated,
        // Many charts still have the former prefix of ingress-nginx, which that ignores.
        _ if prefix == "ingress.kubernetes.io" => restricts_if(nginx_may_restrict(name, value)),
        _ => restricts_if(
            any(RESTRICTIONS, |part| name.contains(part)) || !any(TUNING, |part| name.contains(part)),
        ),
    }
}
