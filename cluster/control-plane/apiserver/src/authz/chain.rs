//! The chain of authorizers: Node, then RBAC, or those in `--authorization-config`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api::Status;
use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::RwLock;
use prometheus::IntCounter;
use registry::authorization::{Attributes, Authorizer, Decision, PolicyRule, RoleRef, Verdict};
use registry::storage::{Event, Object, Store, View};
use store::EventKind;

use super::config::{self, AuthorizerConfig, AuthorizerType};
use super::metrics::Metrics;
use super::node::{self, Graph};
use super::rbac::{self, Index};
use super::webhook::WebhookAuthorizer;
use api::user::{MASTERS, User};
use registry::reload::{FileWatcher, ReloadStatus};

/// Reason why authorization cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum AuthorizationError {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// Path of the configuration file.
        path: String,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The file is invalid.
    #[error("{path}: invalid authorization configuration: {why}")]
    Content {
        /// Path of the configuration file.
        path: String,
        /// Validation errors with field paths, in Kubernetes' wording.
        why: String,
    },
    /// A metric of the same name is already registered.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

/// The configured authorizers, in order.
pub(crate) struct Authorizers {
    store: Arc<Store>,
    /// Index of RBAC roles and bindings.
    rbac: RwLock<Index>,
    /// Graph of the objects that each node may read through its pods (node authorizer).
    graph: RwLock<Graph>,
    /// Configuration file.
    path: Option<PathBuf>,
    chain: ArcSwap<Vec<ChainEntry>>,
    metrics: Metrics,
    /// See [`crate::Extension::node_resources`].
    node_resources: Vec<(&'static str, &'static str)>,
    /// Configuration text at start.
    text: String,
    /// Authorizer types that a reload must not remove.
    required: BTreeSet<&'static str>,
}

struct ChainEntry {
    authorizer: ChainAuthorizer,
    allowed: IntCounter,
    denied: IntCounter,
}

enum ChainAuthorizer {
    AlwaysAllow,
    AlwaysDeny,
    Node,
    Rbac,
    Webhook(Box<WebhookAuthorizer>),
}

impl Authorizers {
    /// `path`: the `AuthorizationConfiguration`; `None`: Node, then RBAC.
    pub(crate) fn new(
        store: Arc<Store>,
        path: Option<&Path>,
        node_resources: Vec<(&'static str, &'static str)>,
        registry: &prometheus::Registry,
    ) -> Result<Self, AuthorizationError> {
        let metrics = Metrics::new(registry)?;
        let (text, configs) = match path {
            None => (String::new(), default_authorizers()),
            Some(path) => read_file(path)?,
        };
        let required =
            configs.iter().map(|one| one.authorizer_type.kind()).filter(|kind| *kind != "Webhook").collect();
        let shown = path.unwrap_or(Path::new("")).display().to_string();
        let chain =
            build(configs, &metrics).map_err(|why| AuthorizationError::Content { path: shown, why })?;
        Ok(Self {
            store,
            rbac: RwLock::default(),
            graph: RwLock::default(),
            node_resources,
            path: path.map(Path::to_owned),
            chain: ArcSwap::from_pointee(chain),
            metrics,
            text,
            required,
        })
    }

    /// Returns which authorizers are configured. Rules reviews need this, because the rules of webhooks cannot be
    /// listed.
    pub(crate) fn configured_authorizers(&self) -> ConfiguredAuthorizers {
        let chain = self.chain.load();
        let has = |test: fn(&ChainAuthorizer) -> bool| chain.iter().any(|one| test(&one.authorizer));
        ConfiguredAuthorizers {
            always_allow: has(|authorizer| matches!(authorizer, ChainAuthorizer::AlwaysAllow)),
            node: has(|authorizer| matches!(authorizer, ChainAuthorizer::Node)),
            rbac: has(|authorizer| matches!(authorizer, ChainAuthorizer::Rbac)),
            webhooks: chain
                .iter()
                .filter(|one| matches!(one.authorizer, ChainAuthorizer::Webhook(_)))
                .count(),
        }
    }
}

/// Configured authorizers, as far as rules reviews need them.
pub(crate) struct ConfiguredAuthorizers {
    pub always_allow: bool,
    pub node: bool,
    pub rbac: bool,
    pub webhooks: usize,
}

fn default_authorizers() -> Vec<AuthorizerConfig> {
    let default = |authorizer_type: AuthorizerType| AuthorizerConfig {
        name: authorizer_type.kind().to_lowercase(),
        authorizer_type,
    };
    vec![default(AuthorizerType::Node), default(AuthorizerType::Rbac)]
}

fn read_file(path: &Path) -> Result<(String, Vec<AuthorizerConfig>), AuthorizationError> {
    let shown_path = || path.display().to_string();
    let text = std::fs::read(path)
        .map(base::config_file::to_text)
        .map_err(|source| AuthorizationError::File { path: shown_path(), source })?;
    match config::read(&text, &BTreeSet::new()) {
        Ok(configs) => Ok((text, configs)),
        Err(why) => Err(AuthorizationError::Content { path: shown_path(), why }),
    }
}

fn build(configs: Vec<AuthorizerConfig>, metrics: &Metrics) -> Result<Vec<ChainEntry>, String> {
    let mut chain = Vec::new();
    for AuthorizerConfig { name, authorizer_type } in configs {
        let count = |decision: &str| {
            metrics.decisions.with_label_values(&[authorizer_type.kind(), name.as_str(), decision])
        };
        let allowed = count("allowed");
        let denied = count("denied");
        let authorizer = match authorizer_type {
            AuthorizerType::AlwaysAllow => ChainAuthorizer::AlwaysAllow,
            AuthorizerType::AlwaysDeny => ChainAuthorizer::AlwaysDeny,
            AuthorizerType::Node => ChainAuthorizer::Node,
            AuthorizerType::Rbac => ChainAuthorizer::Rbac,
            AuthorizerType::Webhook(hook) => ChainAuthorizer::Webhook(Box::new(
                WebhookAuthorizer::new(&name, hook, metrics).map_err(|e| e.to_string())?,
            )),
        };
        chain.push(ChainEntry { authorizer, allowed, denied });
    }
    Ok(chain)
}

impl Authorizers {
    /// Validates a configuration file, with the kubeconfigs of its webhooks.
    pub(crate) fn check_file(
        path: Option<&Path>,
        registry: &prometheus::Registry,
    ) -> Result<(), AuthorizationError> {
        let Some(path) = path else { return Ok(()) };
        let built = build(read_file(path)?.1, &Metrics::new(registry)?);
        built.map(drop).map_err(|why| AuthorizationError::Content { path: path.display().to_string(), why })
    }

    /// Returns 403 unless the user is authorized.
    pub(crate) async fn require(&self, user: &User, attributes: &Attributes<'_>) -> Result<(), Status> {
        self.authorize(user, attributes).await?.required(user, attributes)
    }

    /// Returns the decision. Requests call this directly: [`Authorizer::authorize`] allocates.
    pub(crate) async fn decide(&self, user: &User, attributes: &Attributes<'_>) -> Result<Decision, Status> {
        if user.is_in(MASTERS) {
            return Ok(Decision::allow(""));
        }
        let chain = self.chain.load_full();
        let mut decision = Decision::no_opinion("");
        for (index, entry) in chain.iter().enumerate() {
            let opinion = match &entry.authorizer {
                ChainAuthorizer::AlwaysAllow => Decision::allow(""),
                ChainAuthorizer::AlwaysDeny => Decision::no_opinion("Everything is forbidden."),
                ChainAuthorizer::Node if user.node().is_none() => continue,
                ChainAuthorizer::Node if node::is_own_work(&self.node_resources, user, attributes) => {
                    Decision::allow("")
                }
                ChainAuthorizer::Node => {
                    let is_rbac_next = chain
                        .get(index + 1)
                        .is_some_and(|next| matches!(next.authorizer, ChainAuthorizer::Rbac));
                    let is_allowed_next = || {
                        is_rbac_next
                            && matches!(self.rbac.read().decide(user, attributes).verdict, Verdict::Allow)
                    };
                    node::decide(&self.store, &self.graph, user, attributes, &is_allowed_next).await?
                }
                ChainAuthorizer::Rbac => self.rbac.read().decide(user, attributes),
                ChainAuthorizer::Webhook(hook) => hook.decide(user, attributes).await,
            };
            decision = opinion.after(decision);
            match decision.verdict {
                Verdict::Allow => entry.allowed.inc(),
                Verdict::Deny => entry.denied.inc(),
                Verdict::NoOpinion => continue,
            }
            break;
        }
        Ok(decision)
    }

    /// Keeps the index of roles and bindings up to date. Calls `on_load` after each complete read.
    pub(crate) async fn follow_roles(&self, on_load: impl Fn()) {
        let reset = |view: &View| {
            let mut index = Index::default();
            for object in view.range(rbac::PREFIX, None) {
                index.set(&object.key, readable(&object).as_deref());
            }
            *self.rbac.write() = index;
            on_load();
        };
        let change = |event: &Event| {
            let value = (event.kind == EventKind::Put).then(|| readable(&event.object)).flatten();
            self.rbac.write().set(&event.object.key, value.as_deref());
        };
        self.store.follow_prefix(rbac::PREFIX, reset, change).await;
    }

    /// Keeps the pods in the node authorizer's graph up to date. Calls `on_load` after each complete read.
    pub(crate) async fn follow_pods(&self, on_load: impl Fn()) {
        let reset = |view: &View| {
            self.graph.write().reset(view, node::PODS);
            on_load();
        };
        self.store.follow_prefix(node::PODS, reset, |event| self.graph.write().pod_changed(event)).await;
    }

    /// Keeps the persistent volumes in the node authorizer's graph up to date. Calls `on_load` after each complete read.
    pub(crate) async fn follow_volumes(&self, on_load: impl Fn()) {
        let reset = |view: &View| {
            self.graph.write().reset(view, node::VOLUMES);
            on_load();
        };
        self.store
            .follow_prefix(node::VOLUMES, reset, |event| self.graph.write().volume_changed(event))
            .await;
    }

    /// Reloads the configuration file when it changes. If the new one is invalid, the error is logged and the old one
    /// stays in use.
    pub(crate) async fn reload(&self) {
        let Some(path) = &self.path else { return };
        let authorizers = self;
        let count = &authorizers.metrics.reloads;
        let mut changes = FileWatcher::new(path);
        let mut reloads = ReloadStatus::new("authorization", path, &authorizers.text);
        loop {
            changes.next().await;
            let Some(text) = reloads.changed(count) else { continue };
            let fresh = config::read(&text, &authorizers.required);
            match fresh.and_then(|configs| build(configs, &authorizers.metrics)) {
                Ok(chain) => {
                    authorizers.chain.store(Arc::new(chain));
                    reloads.record_success(text, count);
                }
                Err(why) => reloads.record_failure(text, &why, false, count),
            }
        }
    }
}

impl Authorizer for Authorizers {
    fn authorize<'a>(
        &'a self,
        user: &'a User,
        attributes: &'a Attributes<'a>,
    ) -> BoxFuture<'a, Result<Decision, Status>> {
        Box::pin(self.decide(user, attributes))
    }

    fn rules_for(&self, user: &User, namespace: &str) -> Vec<PolicyRule> {
        self.rbac.read().rules_for(user, namespace)
    }

    fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Vec<PolicyRule>> {
        let index = self.rbac.read();
        index.role_exists(role, namespace).then(|| index.rules_of(role, namespace))
    }
}

/// Returns the bytes of a role or binding. One that cannot be read grants nothing.
fn readable(object: &Object) -> Option<Bytes> {
    object.bytes().inspect_err(|why| tracing::error!("role or binding ignored: {why}")).ok()
}
