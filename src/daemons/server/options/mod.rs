//! Options of `trireme server`, from flags or a configuration file.

pub(crate) mod admission;
pub(crate) mod audit;
pub(crate) mod backup_options;
pub(crate) mod eviction;
mod history;
pub(crate) mod identity;
pub(crate) mod load_balancer;
pub(crate) mod observability;
mod oidc;
pub(crate) mod set_options;
pub(crate) mod shared_settings;
pub(crate) mod switches;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use api::formats::settings::{size, switch};
use base::Secret;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use backup_options::BackupOptions;
use eviction::EvictionOptions;
use history::HistoryOptions;
use observability::ObservabilityOptions;
use terminal::families::PerFamily;

// Headings of `--help`.
const STORE: &str = "Membership and store";
const NETWORK: &str = "Pod and Service networks";
const ADMISSION: &str = "Admission and request limits";
const ACCESS: &str = "Authentication and authorization";
const TOKENS: &str = "Service account tokens";
const AUDIT: &str = "Audit";

/// Options of `trireme server`. The configuration file has the same options in camelCase.
#[derive(clap::Args, Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Options {
    /// Name of this server, unique in the cluster [default: its last name, or the host name].
    #[arg(long, value_name = "NAME")]
    pub(super) name: Option<String>,
    /// Data directory: keys, Raft log, snapshots [default: /var/lib/trireme/server].
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Address and port to serve the API on [default: 0.0.0.0:6443, or :: for IPv6].
    #[arg(long, value_name = "IP:PORT")]
    pub(super) listen: Option<SocketAddr>,
    /// IP address at which nodes and other servers reach this server [default: detected from the default route].
    #[arg(long, value_name = "IP")]
    pub(super) advertise_address: Option<IpAddr>,
    /// Address and port for Raft connections from other servers [default: 0.0.0.0:2380, or :: for IPv6].
    #[arg(long, help_heading = STORE, value_name = "IP:PORT")]
    pub(super) peer_listen: Option<SocketAddr>,
    /// Servers of the cluster to join (https://HOST:PORT, repeatable). Without it, a server with an empty data
    /// directory creates a new cluster.
    #[arg(long, help_heading = STORE, value_name = "URL", value_delimiter = ',')]
    pub(super) join: Vec<String>,
    /// Join as a learner, without a vote, until `trireme admin member promote`.
    #[arg(long, help_heading = STORE)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) learner: bool,
    /// Vote and store, but leave leadership, the virtual IP, controllers, backups and clients to the other servers: for a
    /// small third machine. It still holds all data and keys. Needs --join.
    #[arg(long, help_heading = STORE)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) passive: bool,
    /// Join token, needed only for joining. Create one with `trireme admin token create --role server`.
    #[arg(long, help_heading = STORE, value_name = "TOKEN", env = "TRIREME_TOKEN", hide_env_values = true)]
    #[serde(skip_serializing)]
    pub(super) token: Option<Secret>,
    /// File that contains the join token.
    #[arg(long, help_heading = STORE, value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// Run an agent, too, so that this machine is a node. It joins through this server.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) with_agent: bool,
    /// Configuration file of that agent [default: /etc/trireme/agent.yaml, if it exists].
    #[arg(long, value_name = "FILE")]
    pub(super) agent_config: Option<PathBuf>,
    /// Unused address of the servers' subnet at which the API is always reachable: one healthy server has it.
    #[arg(long, value_name = "IP")]
    pub(super) virtual_ip: Option<IpAddr>,
    /// Do not run the built-in controller of Ingresses and Gateways, and create no classes for it.
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) disable_gateway_controller: bool,
    /// Controllers to run: `*` for all, NAME, or -NAME to disable one. The names are those of kube-controller-manager, and
    /// scheduler, gateway, default-storage-class, service-lb, dns-pods, roll-on-change and certificate-authority-rotation
    /// [default: *].
    #[arg(long, value_name = "NAME", value_delimiter = ',', allow_hyphen_values = true)]
    pub(super) controllers: Option<Vec<String>>,
    /// Built-in APIs to enable or disable: GROUP/VERSION, GROUP/VERSION/RESOURCE, api/all, api/ga, api/beta or api/alpha
    /// (comma-separated, repeatable) [default: all are enabled].
    #[arg(long, value_name = "API=BOOL", value_delimiter = ',')]
    pub(super) runtime_config: Vec<String>,
    /// Serving certificate with its chain, for clients that connect by a name in it. Pods and nodes keep the cluster's own.
    /// Reloaded when it changes.
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) tls_cert_file: Option<PathBuf>,
    /// Private key of --tls-cert-file.
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) tls_private_key_file: Option<PathBuf>,
    /// CAs whose client certificates are accepted, besides those of the cluster's CA. Reloaded when it changes.
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) client_ca_file: Option<PathBuf>,
    /// CSV file of static bearer tokens, read at start: TOKEN,USER,UID,"GROUP,GROUP".
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) token_auth_file: Option<PathBuf>,
    /// Require that kubelets have a serving certificate of the cluster's CA, as agents always do.
    #[arg(long, help_heading = ACCESS)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) verify_kubelet_certificates: bool,
    /// Accept the last certificate of a node after its expiry while the Node exists, so that the node can renew it [default: true].
    #[arg(long, help_heading = ACCESS, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) renew_expired_node_certificates: Option<bool>,
    /// Directory of manifests to apply, and to keep applied [default: `manifests` in the data directory].
    #[arg(long, value_name = "DIR")]
    pub(super) manifests_dir: Option<PathBuf>,
    /// Additional host name or IP address for the serving certificate (repeatable).
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(super) tls_san: Vec<String>,
    /// Directory for the record of this server's member ID, outside the data directory. With such a record, a server
    /// whose data directory is empty (disk not mounted, data lost) does not create a second cluster [default:
    /// /etc/trireme/members].
    #[arg(long, help_heading = STORE, value_name = "DIR")]
    pub(super) member_record_dir: Option<PathBuf>,
    /// IP range for Services, one for each family of --cluster-cidr [default: that of the cluster; for a new one
    /// 10.96.0.0/16, fd00:10:96::/112 for IPv6].
    #[arg(long, help_heading = NETWORK, alias = "service-cluster-ip-range", value_name = "CIDR[,CIDR]")]
    pub(super) service_cidr: Option<PerFamily<IpNet>>,
    /// Range of the node ports of Services [default: 30000-32767].
    #[arg(long, help_heading = NETWORK, value_name = "FIRST-LAST")]
    pub(super) service_node_port_range: Option<String>,
    /// IP range for pods, IPv4 or IPv6, or both for dual stack; each node gets a part of it [default: 10.244.0.0/16].
    #[arg(long, help_heading = NETWORK, value_name = "CIDR[,CIDR]")]
    pub(super) cluster_cidr: Option<PerFamily<IpNet>>,
    /// Unused addresses of the nodes' network for Services of type LoadBalancer: FIRST-LAST, a CIDR or one address
    /// (repeatable).
    #[arg(long, help_heading = NETWORK, value_name = "RANGE", value_delimiter = ',')]
    pub(super) load_balancer_addresses: Vec<String>,
    /// Prefix length of the range for the pods of each new node, from 16 to 28 [default: 24].
    #[arg(long, help_heading = NETWORK, alias = "node-cidr-mask-size-ipv4", value_name = "BITS")]
    pub(super) node_cidr_mask_size: Option<u8>,
    /// The same for IPv6, from 48 to 120 [default: 64].
    #[arg(long, help_heading = NETWORK, value_name = "BITS")]
    pub(super) node_cidr_mask_size_ipv6: Option<u8>,
    /// DNS domain of the cluster [default: cluster.local].
    #[arg(long, help_heading = NETWORK, value_name = "DOMAIN")]
    pub(super) cluster_domain: Option<String>,
    /// EncryptionConfiguration file, reloaded when it changes [default: encrypt Secrets with the cluster's own key].
    #[arg(long, help_heading = STORE, value_name = "FILE")]
    pub(super) encryption_provider_config: Option<PathBuf>,
    /// Admission plugins to enable (comma-separated, repeatable).
    #[arg(long, help_heading = ADMISSION, value_name = "PLUGIN", value_delimiter = ',')]
    pub(super) enable_admission_plugins: Vec<String>,
    /// Admission plugins to disable (comma-separated, repeatable).
    #[arg(long, help_heading = ADMISSION, value_name = "PLUGIN", value_delimiter = ',')]
    pub(super) disable_admission_plugins: Vec<String>,
    /// AdmissionConfiguration file for the plugins EventRateLimit, ImagePolicyWebhook, MutatingAdmissionWebhook,
    /// PodNodeSelector, PodSecurity, PodTolerationRestriction, ResourceQuota and ValidatingAdmissionWebhook.
    #[arg(long, help_heading = ADMISSION, value_name = "FILE")]
    pub(super) admission_control_config_file: Option<PathBuf>,
    /// KubeSchedulerConfiguration file: profiles, plugins and extenders of the scheduler. Reloaded when it changes.
    #[arg(long, value_name = "FILE")]
    pub(super) scheduler_config: Option<PathBuf>,
    /// AuthenticationConfiguration file: JWT issuers and anonymous requests. Reloaded when it changes.
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) authentication_config: Option<PathBuf>,
    /// URL of the OpenID Connect issuer whose tokens are accepted. Cannot be combined with --authentication-config.
    #[arg(long, help_heading = ACCESS, value_name = "URL")]
    pub(super) oidc_issuer_url: Option<String>,
    /// Client ID that tokens must be issued for (`aud` claim).
    #[arg(long, help_heading = ACCESS, value_name = "ID")]
    pub(super) oidc_client_id: Option<String>,
    /// Token claim to use as the user name [default: sub].
    #[arg(long, help_heading = ACCESS, value_name = "CLAIM")]
    pub(super) oidc_username_claim: Option<String>,
    /// Prefix for user names; `-` disables it [default: the issuer and `#`; none if the claim is `email`].
    #[arg(long, help_heading = ACCESS, value_name = "TEXT", allow_hyphen_values = true)]
    pub(super) oidc_username_prefix: Option<String>,
    /// Token claim to use as the user's groups.
    #[arg(long, help_heading = ACCESS, value_name = "CLAIM")]
    pub(super) oidc_groups_claim: Option<String>,
    /// Prefix for group names.
    #[arg(long, help_heading = ACCESS, value_name = "TEXT")]
    pub(super) oidc_groups_prefix: Option<String>,
    /// Claim and value that every token must contain (repeatable).
    #[arg(long, help_heading = ACCESS, value_name = "CLAIM=VALUE")]
    pub(super) oidc_required_claim: Vec<String>,
    /// Accepted signing algorithms, comma-separated [default: RS256].
    #[arg(long, help_heading = ACCESS, value_name = "ALGORITHM", value_delimiter = ',')]
    pub(super) oidc_signing_algs: Vec<String>,
    /// File with the CA certificates that verify the issuer's serving certificate [default: public root CAs].
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) oidc_ca_file: Option<String>,
    /// Accept requests without credentials, as the user system:anonymous [default: true].
    #[arg(long, help_heading = ACCESS, value_name = "BOOL", value_parser = switch)]
    pub(super) anonymous_auth: Option<bool>,
    /// Kubeconfig of the webhook that authenticates bearer tokens (TokenReview).
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) authentication_token_webhook_config_file: Option<PathBuf>,
    /// Version of the TokenReview that the token webhook expects: v1 or v1beta1 [default: v1].
    #[arg(long, help_heading = ACCESS, value_name = "VERSION")]
    pub(super) authentication_token_webhook_version: Option<String>,
    /// Cache TTL of the token webhook's responses [default: 2m].
    #[arg(long, help_heading = ACCESS, value_name = "DURATION")]
    pub(super) authentication_token_webhook_cache_ttl: Option<String>,
    /// AuthorizationConfiguration file, reloaded when it changes [default: Node, then RBAC].
    #[arg(long, help_heading = ACCESS, value_name = "FILE")]
    pub(super) authorization_config: Option<PathBuf>,
    /// Issuer of service account tokens (repeatable: the first one signs new tokens, all are accepted).
    #[arg(long, help_heading = TOKENS, value_name = "ISSUER")]
    pub(super) service_account_issuer: Vec<String>,
    /// PEM file with RSA or P-256 private keys for service account tokens. The first one signs;
    /// all are accepted [default: the cluster's own key].
    #[arg(long, help_heading = TOKENS, value_name = "FILE")]
    pub(super) service_account_signing_key_file: Option<PathBuf>,
    /// URL of the public keys for service account tokens, as published in the discovery document [default: this
    /// server].
    #[arg(long, help_heading = TOKENS, value_name = "URL")]
    pub(super) service_account_jwks_uri: Option<String>,
    /// Maximum lifetime of service account tokens, at least 1h [default: no limit].
    #[arg(long, help_heading = TOKENS, value_name = "DURATION")]
    pub(super) service_account_max_token_expiration: Option<String>,
    /// Extend the lifetime of the service account tokens in pods to one year, for clients that read the token file
    /// only once [default: true].
    #[arg(long, help_heading = TOKENS, value_name = "BOOL", value_parser = switch)]
    pub(super) service_account_extend_token_expiration: Option<bool>,
    /// Total size of all objects at which the store refuses writes that add data. Set the same value on all servers
    /// [default: a third of the memory available to this server, at least 256 MiB, at most 8 GiB].
    #[arg(long, help_heading = STORE, value_name = "SIZE", value_parser = size)]
    pub(super) quota_backend_bytes: Option<u64>,
    /// Maximum number of concurrent read requests. Its sum with --max-mutating-requests-inflight is shared by all
    /// priority levels [default of the sum: 32 per core, at least 64].
    #[arg(long, help_heading = ADMISSION, value_name = "N")]
    pub(super) max_requests_inflight: Option<usize>,
    /// Maximum number of concurrent write requests.
    #[arg(long, help_heading = ADMISSION, value_name = "N")]
    pub(super) max_mutating_requests_inflight: Option<usize>,
    /// Timeout of requests, except for watches and streams [default: 1m].
    #[arg(long, help_heading = ADMISSION, value_name = "DURATION")]
    pub(super) request_timeout: Option<String>,
    /// Audit policy file (audit.k8s.io/v1 Policy).
    #[arg(long, help_heading = AUDIT, value_name = "FILE")]
    pub(super) audit_policy_file: Option<PathBuf>,
    /// Audit log file, in JSON lines; `-` is standard output.
    #[arg(long, help_heading = AUDIT, value_name = "FILE")]
    pub(super) audit_log_path: Option<PathBuf>,
    /// Number of days to keep rotated audit logs [default: no limit].
    #[arg(long, help_heading = AUDIT, value_name = "DAYS")]
    pub(super) audit_log_maxage: Option<u64>,
    /// Maximum number of rotated audit logs to keep [default: no limit].
    #[arg(long, help_heading = AUDIT, value_name = "N")]
    pub(super) audit_log_maxbackup: Option<usize>,
    /// Size in MiB at which the audit log is rotated [default: 100].
    #[arg(long, help_heading = AUDIT, value_name = "MIB")]
    pub(super) audit_log_maxsize: Option<u64>,
    /// Mode of the audit log: batch, blocking or blocking-strict [default: blocking].
    #[arg(long, help_heading = AUDIT, value_name = "MODE")]
    pub(super) audit_log_mode: Option<String>,
    /// Truncate audit events above the maximum size: remove their objects, and drop events that are still too large
    /// [default: false].
    #[arg(long, help_heading = AUDIT, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) audit_log_truncate_enabled: Option<bool>,
    /// Maximum size of an audit event, if truncation is enabled [default: 102400].
    #[arg(long, help_heading = AUDIT, value_name = "SIZE", value_parser = size)]
    pub(super) audit_log_truncate_max_event_size: Option<u64>,
    /// Maximum size of audit events written together, if truncation is enabled [default: 10485760].
    #[arg(long, help_heading = AUDIT, value_name = "SIZE", value_parser = size)]
    pub(super) audit_log_truncate_max_batch_size: Option<u64>,
    /// Kubeconfig of the webhook that receives audit events.
    #[arg(long, help_heading = AUDIT, value_name = "FILE")]
    pub(super) audit_webhook_config_file: Option<PathBuf>,
    /// Mode of the audit webhook: batch, blocking or blocking-strict [default: batch].
    #[arg(long, help_heading = AUDIT, value_name = "MODE")]
    pub(super) audit_webhook_mode: Option<String>,
    /// Maximum number of audit events buffered for the webhook [default: 10000].
    #[arg(long, help_heading = AUDIT, value_name = "N")]
    pub(super) audit_webhook_batch_buffer_size: Option<usize>,
    /// Maximum number of audit events in a batch [default: 400].
    #[arg(long, help_heading = AUDIT, value_name = "N")]
    pub(super) audit_webhook_batch_max_size: Option<usize>,
    /// Truncate audit events above the maximum size: remove their objects, and drop events that are still too large.
    /// Split batches above the maximum size [default: false].
    #[arg(long, help_heading = AUDIT, value_name = "BOOL", value_parser = switch, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) audit_webhook_truncate_enabled: Option<bool>,
    /// Maximum size of an audit event, if truncation is enabled [default: 102400].
    #[arg(long, help_heading = AUDIT, value_name = "SIZE", value_parser = size)]
    pub(super) audit_webhook_truncate_max_event_size: Option<u64>,
    /// Maximum size of a batch, if truncation is enabled [default: 10485760].
    #[arg(long, help_heading = AUDIT, value_name = "SIZE", value_parser = size)]
    pub(super) audit_webhook_truncate_max_batch_size: Option<u64>,
    /// Maximum time in seconds to wait for a batch to fill; the flag also accepts a duration such as 30s [default: 30].
    #[arg(long, help_heading = AUDIT, value_name = "SECONDS", value_parser = terminal::duration::parse_seconds)]
    pub(super) audit_webhook_batch_max_wait: Option<u64>,
    /// Backups.
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) backup: BackupOptions,
    /// History of objects.
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) history: HistoryOptions,
    /// Console and logs.
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) observability: ObservabilityOptions,
    /// Node monitoring and pod eviction.
    #[command(flatten)]
    #[serde(flatten)]
    pub(super) eviction: EvictionOptions,
}

/// Locations of a server's files.
pub struct Directories {
    pub data_dir: PathBuf,
    pub member_record_dir: PathBuf,
    pub agent_config: Option<PathBuf>,
}

impl Options {
    /// Returns the locations that the options set, or their defaults.
    pub fn directories(&self) -> Directories {
        Directories {
            data_dir: self.data_dir.clone().unwrap_or_else(|| host::data_dir::Defaults::default().server()),
            member_record_dir: self
                .member_record_dir
                .clone()
                .unwrap_or(super::member_record::DEFAULT_DIR.into()),
            agent_config: self.agent_config.clone(),
        }
    }
}
