//! Content of `/etc/hosts` and `/etc/resolv.conf`, and the host name of a pod. Pure.

use k8s_openapi::api::core::v1::{HostAlias, Pod};
use network::DnsSettings;

use crate::pod::spec;

/// Longest DNS label.
const MAX_LABEL: usize = 63;
/// Longest host name on Linux.
const MAX_HOSTNAME: usize = 64;
/// Limits for nameservers and search domains; the API allows no more.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
/// Limits that resolvers support: length of a search domain, and of the whole list.
const MAX_DOMAIN: usize = 253;
const MAX_SEARCH_LINE: usize = 2048;

/// Names of a pod in its own network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// Host name, as `hostname` prints it.
    pub hostname: String,
    /// First label of the pod's name in the cluster domain.
    label: String,
    /// `SUBDOMAIN.NAMESPACE.svc.DOMAIN`, if the pod has a subdomain.
    domain: Option<String>,
}

/// Names of a pod, from `spec.hostnameOverride`, `spec.hostname` or its own name. In the host network, those of the
/// node.
///
/// # Errors
/// The pod uses its fully qualified name as host name, and that is too long for Linux.
pub fn names(pod: &Pod, node_hostname: &str, cluster_domain: &str) -> Result<Names, String> {
    let s = spec::spec(pod);
    let given = |name: &Option<String>| name.clone().filter(|n| !n.is_empty());
    let truncate = |name: &str| {
        let end = name.floor_char_boundary(MAX_LABEL);
        let short = if end < name.len() { name[..end].trim_end_matches(['-', '.']) } else { name };
        short.to_owned()
    };
    if let Some(name) = given(&s.hostname_override) {
        return Ok(Names { hostname: truncate(&name), label: truncate(&name), domain: None });
    }
    let label = truncate(&given(&s.hostname).unwrap_or_else(|| spec::name(pod).to_owned()));
    let domain =
        given(&s.subdomain).map(|sub| format!("{sub}.{}.svc.{cluster_domain}", spec::namespace(pod)));
    let hostname = match &domain {
        _ if s.host_network == Some(true) => node_hostname.to_owned(),
        Some(domain) if s.set_hostname_as_fqdn == Some(true) => format!("{label}.{domain}"),
        _ => label.clone(),
    };
    if hostname.len() > MAX_HOSTNAME && s.host_network != Some(true) {
        return Err(format!(
            "failed to construct FQDN from pod hostname and cluster domain, FQDN {hostname} is too long \
             ({MAX_HOSTNAME} characters is the max, {} characters requested)",
            hostname.len()
        ));
    }
    Ok(Names { hostname, label, domain })
}

/// `/etc/hosts` of a pod. In the host network it is the node's file with the pod's aliases added.
pub fn hosts(pod: &Pod, ips: &[String], names: &Names, node_hosts: &str) -> String {
    let s = spec::spec(pod);
    let mut text = if s.host_network == Some(true) {
        format!("# Kubernetes-managed hosts file (host network).\n{node_hosts}")
    } else {
        let mut text = String::from("# Kubernetes-managed hosts file.\n");
        text.push_str("127.0.0.1\tlocalhost\n");
        text.push_str("::1\tlocalhost ip6-localhost ip6-loopback\n");
        text.push_str("fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\n");
        text.push_str("fe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n");
        let label = &names.label;
        for ip in ips {
            match &names.domain {
                Some(domain) => text.push_str(&format!("{ip}\t{label}.{domain}\t{label}\n")),
                None => text.push_str(&format!("{ip}\t{label}\n")),
            }
        }
        text
    };
    text.push_str(&aliases(s.host_aliases.as_deref().unwrap_or_default()));
    text
}

fn aliases(list: &[HostAlias]) -> String {
    if list.is_empty() {
        return String::new();
    }
    let mut text = String::from("\n# Entries added by HostAliases.\n");
    for alias in list {
        let names = alias.hostnames.as_deref().unwrap_or_default();
        text.push_str(&format!("{}\t{}\n", alias.ip, names.join("\t")));
    }
    text
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Resolver {
    servers: Vec<String>,
    searches: Vec<String>,
    options: Vec<String>,
}

/// `/etc/resolv.conf` of a pod, and warnings about omitted entries for an event. `node_conf` is the node's own file.
pub fn resolv_conf(pod: &Pod, cluster: &DnsSettings, node_conf: &str) -> (String, Vec<String>) {
    let s = spec::spec(pod);
    let node = parse(node_conf);
    let in_host = s.host_network == Some(true);
    let mut r = match s.dns_policy.as_deref().unwrap_or("ClusterFirst") {
        "None" => Resolver::default(),
        "Default" => node,
        "ClusterFirst" if in_host => node,
        _ => {
            let mut searches = cluster.search(spec::namespace(pod));
            searches.extend(node.searches);
            Resolver { servers: vec![cluster.server.to_string()], searches, options: vec!["ndots:5".into()] }
        }
    };
    if let Some(config) = &s.dns_config {
        r.servers.extend(config.nameservers.iter().flatten().cloned());
        r.searches.extend(config.searches.iter().flatten().cloned());
        for option in config.options.iter().flatten() {
            let name = option.name.clone().unwrap_or_default();
            r.options.retain(|o| o.split(':').next() != Some(&name));
            r.options.push(match &option.value {
                Some(value) if !value.is_empty() => format!("{name}:{value}"),
                _ => name,
            });
        }
    }
    write(r)
}

fn parse(text: &str) -> Resolver {
    let mut r = Resolver::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => r.servers.extend(words.next().map(str::to_owned)),
            Some("search") => {
                let domains = words.filter(|d| *d != ".");
                r.searches = domains.map(|d| d.trim_end_matches('.').to_owned()).collect();
            }
            Some("options") => {
                for option in words {
                    let name = option.split(':').next();
                    r.options.retain(|known| known.split(':').next() != name);
                    r.options.push(option.to_owned());
                }
            }
            _ => {}
        }
    }
    r
}

fn write(mut r: Resolver) -> (String, Vec<String>) {
    let mut seen = std::collections::HashSet::new();
    r.servers.retain(|s| seen.insert(s.clone()));
    r.searches.retain(|s| seen.insert(s.clone()));
    let mut warnings = Vec::new();
    if r.servers.len() > MAX_NAMESERVERS {
        r.servers.truncate(MAX_NAMESERVERS);
        warnings.push(format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            r.servers.join(" ")
        ));
    }
    let wanted = r.searches.len();
    r.searches.truncate(MAX_SEARCHES);
    r.searches.retain(|domain| domain.len() <= MAX_DOMAIN);
    while r.searches.join(" ").len() > MAX_SEARCH_LINE {
        r.searches.pop();
    }
    if r.searches.len() < wanted {
        warnings.push(format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            r.searches.join(" ")
        ));
    }
    let mut text = String::new();
    if !r.searches.is_empty() {
        text.push_str(&format!("search {}\n", r.searches.join(" ")));
    }
    for server in &r.servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !r.options.is_empty() {
        text.push_str(&format!("options {}\n", r.options.join(" ")));
    }
    (text, warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(mut spec: Value) -> Pod {
        spec["containers"] = json!([]);
        serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": spec})).unwrap()
    }

    #[test]
    fn resolvers_by_policy() {
        let cluster = DnsSettings { server: "10.96.0.10".parse().unwrap(), domain: "cluster.local".into() };
        let node = "nameserver 192.0.2.53\nsearch example.org\noptions timeout:1\n";
        let first = "search ns.svc.cluster.local svc.cluster.local cluster.local example.org\n\
            nameserver 10.96.0.10\noptions ndots:5\n";
        let default = "search example.org\nnameserver 192.0.2.53\noptions timeout:1\n";
        let cases = [
            (json!({}), first),
            (json!({"dnsPolicy": "ClusterFirst"}), first),
            (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), default),
            (json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), first),
            (json!({"dnsPolicy": "Default"}), default),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"], "searches": ["a.b"],
                    "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}, {"name": "rotate", "value": ""}]}}),
                "search a.b\nnameserver 1.1.1.1\noptions ndots:2 edns0 rotate\n",
            ),
        ];
        for (spec, expected) in cases {
            assert_eq!(
                resolv_conf(&pod(spec.clone()), &cluster, node),
                (expected.to_owned(), vec![]),
                "{spec}"
            );
        }
        let many = json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1", "2.2.2.2", "3.3.3.3", "4.4.4.4"],
            "searches": ["a.b", "x".repeat(254)]}});
        let (text, warnings) = resolv_conf(&pod(many), &cluster, node);
        assert_eq!(text, "search a.b\nnameserver 1.1.1.1\nnameserver 2.2.2.2\nnameserver 3.3.3.3\n");
        assert!(
            warnings[0].ends_with("line is: 1.1.1.1 2.2.2.2 3.3.3.3")
                && warnings[1].ends_with("line is: a.b")
        );
    }

    #[test]
    fn hosts_name_the_pod_and_its_aliases() {
        let p = pod(json!({"hostname": "h", "subdomain": "s", "setHostnameAsFQDN": true, "hostAliases": [
            {"ip": "1.2.3.4", "hostnames": ["a", "b"]}]}));
        let text = hosts(&p, &["10.244.0.5".into()], &names(&p, "n", "cluster.local").unwrap(), "");
        assert!(text.contains("10.244.0.5\th.s.ns.svc.cluster.local\th\n"), "{text}");
        assert!(text.ends_with("# Entries added by HostAliases.\n1.2.3.4\ta\tb\n"), "{text}");
        let host = pod(json!({"hostNetwork": true}));
        let node_names = names(&host, "node-1", "cluster.local").unwrap();
        assert!(hosts(&host, &[], &node_names, "9.9.9.9 x\n").contains("9.9.9.9 x"));
    }

    #[test]
    fn host_names_come_from_the_pod_spec() {
        let long = "a".repeat(62) + "-b";
        let cases = [
            (json!({}), Ok("p".to_owned())),
            (json!({"hostname": "h", "subdomain": "s"}), Ok("h".to_owned())),
            (
                json!({"hostname": "h", "subdomain": "s", "setHostnameAsFQDN": true}),
                Ok("h.s.ns.svc.cluster.local".to_owned()),
            ),
            (json!({"setHostnameAsFQDN": true}), Ok("p".to_owned())),
            (json!({"hostname": long}), Ok("a".repeat(62))),
            (json!({"hostname": "h", "subdomain": "s", "hostnameOverride": "x.y"}), Ok("x.y".to_owned())),
            (json!({"hostNetwork": true}), Ok("node-1".to_owned())),
            (json!({"hostname": "a".repeat(60), "subdomain": "s", "setHostnameAsFQDN": true}), Err(())),
        ];
        for (spec, expected) in cases {
            let hostname = names(&pod(spec.clone()), "node-1", "cluster.local").map(|n| n.hostname);
            assert_eq!(hostname.map_err(|_| ()), expected, "{spec}");
        }
    }
}
