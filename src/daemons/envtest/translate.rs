//! Options of `trireme server` from those of kube-apiserver.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::{CommandFactory, Parser};
use ipnet::IpNet;
use serde_json::json;

use super::feature_gates;
use super::flags::Flags;
use super::mode::Mode;
use crate::daemons::server::{self, Settings, Standalone};
use host::private_files;
use terminal::families::{CLUSTER_CIDRS, PerFamily};

/// Beginnings of the options that mean the same in both programs, as far as `trireme server` has them.
const SAME: &str = "admission- anonymous- audit- authentication- authorization-config client-ca- default- disable-admission- \
    enable-admission- encryption- max- oidc- request-timeout service-account- service-node-port-range tls-cert- tls-private- token-auth-";

/// Options that tune parts of kube-apiserver which Trireme does not have. No response depends on them.
const WITHOUT_EFFECT: &str = "contention-profiling delete-collection-workers enable-aggregator-routing endpoint-reconciler-type \
    etcd-compaction-interval etcd-count-metric-poll-period etcd-db-metric-poll-interval etcd-healthcheck-timeout \
    etcd-readycheck-timeout lease-reuse-duration-seconds log-flush-frequency profiling storage-media-type vmodule watch-cache \
    watch-cache-sizes";

/// Options with the only value that Trireme has.
const FIXED: [(&str, &str); 13] = [
    ("allow-privileged", "true"),
    ("audit-log-compress", "false"),
    ("audit-log-format", "json"),
    ("audit-log-version", "audit.k8s.io/v1"),
    ("audit-webhook-version", "audit.k8s.io/v1"),
    ("enable-bootstrap-token-auth", "true"),
    ("enable-garbage-collector", "true"),
    ("enable-priority-and-fairness", "true"),
    ("encryption-provider-config-automatic-reload", "true"),
    ("insecure-port", "0"),
    ("service-account-lookup", "true"),
    ("storage-backend", "etcd3"),
    ("tls-min-version", "VersionTLS12"),
];

/// Options of every standalone server. The limits are the defaults of kube-apiserver.
const DEFAULTS: &str = "--name=envtest --peer-listen=127.0.0.1:0 --console=false --max-requests-inflight=400 \
    --max-mutating-requests-inflight=200";

/// Enables a version with the same fields as `resource.k8s.io/v1`. Suites keep it for earlier releases of Kubernetes.
const SUPERSEDED_API: &str = "resource.k8s.io/v1beta2=true";

#[derive(Parser)]
#[command(name = "kube-apiserver", no_binary_name = true, args_override_self = true)]
struct CommandLine {
    #[command(flatten)]
    options: server::Options,
}

/// Options of a standalone server, except for its data directory.
#[derive(Debug)]
pub(super) struct Translated {
    arguments: Vec<String>,
    /// Types of the authorizers; empty with `--authorization-config`.
    authorizers: Vec<String>,
    standalone: Standalone,
}

/// Translates the flags. Returns an error that names a flag if Trireme cannot honour it.
pub(super) fn translate(mut flags: Flags, mode: &Mode) -> Result<Translated> {
    flags.take_list("feature-gates").iter().try_for_each(|entry| feature_gates::check(entry))?;
    let standalone = Standalone { simulated_nodes: mode.simulated_nodes, copy: None };
    let mut arguments: Vec<String> = DEFAULTS.split(' ').map(str::to_owned).collect();
    arguments.push(format!("--controllers={}", mode.controllers));
    arguments.push(runtime_config(&mut flags));
    arguments.extend(addresses(&mut flags)?);
    arguments.extend(serving_certificate(&mut flags)?);
    check_token_options(&mut flags)?;
    let authorizers = authorizers(&mut flags)?;
    if !values(&flags, "enable-admission-plugins").any(|plugins| plugins.contains("NodeRestriction")) {
        arguments.push("--disable-admission-plugins=NodeRestriction".to_owned());
    }
    let known = CommandLine::command();
    for (name, value) in &flags.0 {
        let is_same = SAME.split(' ').any(|start| name.starts_with(start));
        match FIXED.iter().find(|(fixed, _)| fixed == name) {
            Some((_, only)) => {
                ensure!(value == only, "--{name}={value} is not supported: Trireme has only {only}")
            }
            None if WITHOUT_EFFECT.split(' ').any(|ignored| ignored == name) => {}
            None if is_same && known.get_arguments().any(|option| option.get_long() == Some(name)) => {
                arguments.extend((!value.is_empty()).then(|| format!("--{name}={value}")));
            }
            None => bail!("the option --{name} of kube-apiserver is not supported: remove it"),
        }
    }
    // As in Kubernetes: anonymous requests would have all permissions.
    if authorizers.iter().any(|mode| mode == "AlwaysAllow") {
        arguments.push("--anonymous-auth=false".to_owned());
    }
    Ok(Translated { arguments, authorizers, standalone })
}

impl Translated {
    /// Returns the settings. Creates the data directory, and the configuration of the authorizers in it.
    pub(super) fn into_settings(mut self, data_dir: &Path) -> Result<Settings> {
        private_files::create_dir(data_dir)?;
        self.arguments.push(format!("--data-dir={}", data_dir.display()));
        if !self.authorizers.is_empty() {
            let entries: Vec<_> = self
                .authorizers
                .iter()
                .map(|mode| json!({"type": mode, "name": mode.to_lowercase()}))
                .collect();
            let config = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration", "authorizers": entries});
            let path = data_dir.join("authorization.json");
            std::fs::write(&path, config.to_string()).with_context(|| format!("write {}", path.display()))?;
            self.arguments.push(format!("--authorization-config={}", path.display()));
        }
        let first_line = |error: clap::Error| {
            anyhow!("{}", error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: "))
        };
        let mut settings =
            Settings::resolve(&CommandLine::try_parse_from(self.arguments).map_err(first_line)?.options)?;
        settings.standalone = Some(self.standalone);
        Ok(settings)
    }
}

fn values<'f>(flags: &'f Flags, name: &'f str) -> impl DoubleEndedIterator<Item = &'f String> {
    flags.0.iter().filter(move |(other, _)| other == name).map(|(_, value)| value)
}

/// Disables the APIs that kube-apiserver does not serve by default.
fn runtime_config(flags: &mut Flags) -> String {
    let mut entries = flags.take_list("runtime-config");
    if entries.extract_if(.., |entry| entry == SUPERSEDED_API).count() > 0 {
        tracing::warn!(
            "--runtime-config={SUPERSEDED_API} has no effect: use resource.k8s.io/v1, which has the same fields"
        );
    }
    if !entries.iter().any(|entry| entry.starts_with("api/all")) {
        entries.insert(0, "api/alpha=false".to_owned());
    }
    entries.insert(0, "metrics.k8s.io/v1=false,metrics.k8s.io/v1beta1=false".to_owned());
    format!("--runtime-config={}", entries.join(","))
}

/// Returns the options for the listener and the networks. The ranges of Services determine the address families.
fn addresses(flags: &mut Flags) -> Result<[String; 4]> {
    let address: IpAddr = flags.take_parsed("bind-address")?.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let port = flags.take_parsed::<std::num::NonZeroU16>("secure-port")?.map_or(6443, u16::from);
    let services: PerFamily<IpNet> =
        flags.take_parsed("service-cluster-ip-range")?.unwrap_or(PerFamily(vec!["10.0.0.0/24".parse()?]));
    let pods: Vec<_> =
        services.0.iter().map(|range| CLUSTER_CIDRS[usize::from(range.addr().is_ipv6())]).collect();
    let loopback = if services.0[0].addr().is_ipv6() { "::1" } else { "127.0.0.1" };
    Ok([
        format!("--listen={}", SocketAddr::new(address, port)),
        format!("--advertise-address={}", flags.take("advertise-address").as_deref().unwrap_or(loopback)),
        format!("--cluster-cidr={}", pods.join(",")),
        format!("--service-cidr={}", String::from(services)),
    ])
}

/// Returns the options for the certificate in `--cert-dir`, unless `--tls-cert-file` names another one.
fn serving_certificate(flags: &mut Flags) -> Result<Vec<String>> {
    let dir = flags.take("cert-dir").map(PathBuf::from);
    if values(flags, "tls-cert-file").any(|file| !file.is_empty()) {
        return Ok(Vec::new());
    }
    let dir = dir.filter(|dir| dir.join("apiserver.crt").exists());
    let dir = dir.context("no serving certificate: set --tls-cert-file, or --cert-dir to a directory with apiserver.crt and apiserver.key")?;
    Ok(vec![
        format!("--tls-cert-file={}/apiserver.crt", dir.display()),
        format!("--tls-private-key-file={}/apiserver.key", dir.display()),
    ])
}

/// Checks the options for tokens whose values Trireme derives from others.
fn check_token_options(flags: &mut Flags) -> Result<()> {
    let audiences = flags.take_list("api-audiences");
    ensure!(
        audiences.is_empty() || audiences.iter().eq(values(flags, "service-account-issuer")),
        "--api-audiences is supported only with the values of --service-account-issuer"
    );
    for public in flags.take_all("service-account-key-file") {
        let private = values(flags, "service-account-signing-key-file").next_back();
        let private =
            private.context("--service-account-key-file requires --service-account-signing-key-file")?;
        pki::check_public_keys(Path::new(&public), Path::new(private))
            .context("--service-account-key-file")?;
    }
    Ok(())
}

fn authorizers(flags: &mut Flags) -> Result<Vec<String>> {
    let mut modes = flags.take_list("authorization-mode");
    let has_file = values(flags, "authorization-config").any(|file| !file.is_empty());
    ensure!(
        modes.is_empty() || !has_file,
        "--authorization-mode and --authorization-config are mutually exclusive"
    );
    if let Some(mode) =
        modes.iter().find(|mode| !["AlwaysAllow", "AlwaysDeny", "Node", "RBAC"].contains(&mode.as_str()))
    {
        bail!(
            "--authorization-mode={mode} is not supported: use AlwaysAllow, AlwaysDeny, Node or RBAC, or --authorization-config"
        );
    }
    if modes.is_empty() && !has_file {
        modes.push("AlwaysAllow".to_owned());
    }
    Ok(modes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(line: &str) -> Result<Settings> {
        let line = format!("--tls-cert-file=a --tls-private-key-file b --authorization-mode=RBAC {line}");
        let flags = Flags::parse(line.split(' ').map(str::to_owned).collect())?;
        translate(flags, &"gc".parse()?)?.into_settings(tempfile::tempdir()?.path())
    }

    #[test]
    fn options_of_common_suites_are_accepted() {
        for line in [
            "--feature-gates=DynamicResourceAllocation=true,DRAExtendedResource=true --runtime-config=resource.k8s.io/v1beta2=true",
            "--disable-admission-plugins=ServiceAccount --enable-admission-plugins=NodeRestriction,MutatingAdmissionPolicy",
            "--audit-policy-file=p --audit-log-path - --audit-log-format=json --audit-log-maxage=0 --allow-privileged",
            "--service-cluster-ip-range=fd00::/112,10.0.0.0/28 --max-requests-inflight=1 --service-node-port-range=1-9",
        ] {
            settings(line).unwrap_or_else(|error| panic!("{line}: {error:#}"));
        }
        let found = settings("--secure-port=1 --secure-port 2 --bind-address=127.0.0.2").unwrap();
        assert_eq!(found.listen.to_string(), "127.0.0.2:2");
    }

    #[test]
    fn an_error_names_the_option() {
        for option in [
            "--egress-selector-config-file=a",
            "--audit-log-batch-max-size=1",
            "--join=https://127.0.0.1:1",
            "--allow-privileged=false",
            "--feature-gates=WatchList=false",
            "--feature-gates=Unknown=true",
            "--runtime-config=batch/v2=true",
            "--authorization-mode=ABAC",
            "--api-audiences=a",
            "--secure-port=0",
            "--max-requests-inflight=many",
        ] {
            let error = format!("{:#}", settings(option).err().expect(option));
            assert!(error.contains(option.split('=').next().unwrap()), "{option}: {error}");
        }
    }
}
