//! Authentication settings, read at start and reloaded when the file changes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api::FieldError;
use arc_swap::ArcSwap;
use pki::Pki;
use registry::pipeline::Writer;
use tokio::sync::Semaphore;

use super::jwt::{Anonymous, ConfigError, Configuration, Issuers, algorithms};
use super::metrics::Metrics;
use super::static_tokens::StaticTokens;
use super::token_cache::TokenCache;
use super::webhook::TokenWebhook;
use crate::config::TokenWebhookConfig;
use registry::outbound::{KubeconfigError, TrustError};
use registry::reload::{FileWatcher, ReloadStatus};

/// Time limit for fetching the keys of new issuers before they replace the current ones.
const ISSUER_READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reason why authentication cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum AuthenticationError {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    File {
        /// Path of the configuration file.
        path: String,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The file is invalid.
    #[error("{path}: invalid authentication configuration: {why}")]
    Content {
        /// Path of the configuration file.
        path: String,
        /// Validation errors with field paths, in Kubernetes' wording.
        why: String,
    },
    /// The file of static tokens is invalid.
    #[error("--token-auth-file {0}")]
    TokenFile(String),
    /// The webhook's kubeconfig is invalid.
    #[error("authentication token webhook: {0}")]
    Webhook(String),
    /// A metric of the same name is already registered.
    #[error("metrics: {0}")]
    Metrics(#[from] prometheus::Error),
}

impl From<KubeconfigError> for AuthenticationError {
    fn from(error: KubeconfigError) -> Self {
        Self::Webhook(error.to_string())
    }
}

/// Configuration of authentication.
#[derive(Clone)]
pub(crate) struct Settings {
    /// Path of an `AuthenticationConfiguration`.
    pub path: Option<PathBuf>,
    /// The `AuthenticationConfiguration` as text, instead of a file.
    pub text: Option<String>,
    /// Signing algorithms accepted in tokens of the issuers; empty: all supported ones.
    pub algorithms: Vec<String>,
    /// Accepts requests without credentials as `system:anonymous`; `None`: as the file says, otherwise yes.
    pub anonymous: Option<bool>,
    pub webhook: Option<TokenWebhookConfig>,
    /// Path of a CSV file with static tokens.
    pub token_file: Option<PathBuf>,
    /// Accepted issuers of service-account tokens: the first one signs new tokens. They are also the audiences of this
    /// API.
    pub issuers: Vec<String>,
    /// Accepts the tokens with which the console signs in for a kubeconfig.
    pub accepts_certificate_tokens: bool,
    /// Accepts the expired certificate of a node while its Node lists it.
    pub renews_expired_node_certificates: bool,
}

/// Authenticators and their state, used by every request.
pub(crate) struct Authn {
    pub(super) writer: Arc<Writer>,
    pub(super) pki: Pki,
    pub(super) settings: Settings,
    pub(super) static_tokens: StaticTokens,
    pub tokens: TokenCache,
    pub webhook: Option<TokenWebhook>,
    pub metrics: Metrics,
    /// Permit to record the use of a legacy token. Requests that do not get it leave that to a later request.
    pub last_used_updates: Semaphore,
    /// Fixed while the server runs, as in Kubernetes.
    anonymous: Anonymous,
    issuers: ArcSwap<Issuers>,
    /// Configuration text at start.
    text: String,
    /// `anonymous` field of the configuration file.
    anonymous_in_file: Option<Anonymous>,
}

impl Authn {
    pub(crate) fn new(
        writer: Arc<Writer>,
        pki: Pki,
        settings: Settings,
        registry: &prometheus::Registry,
    ) -> Result<Self, AuthenticationError> {
        let Loaded { text, config, issuers, anonymous, webhook, static_tokens } = load(&settings)?;
        Ok(Self {
            writer,
            pki,
            settings,
            static_tokens,
            tokens: TokenCache::default(),
            webhook,
            metrics: Metrics::new(registry)?,
            last_used_updates: Semaphore::new(1),
            anonymous,
            issuers: ArcSwap::from_pointee(issuers),
            text,
            anonymous_in_file: config.anonymous,
        })
    }

    pub(super) fn issuers(&self) -> Arc<Issuers> {
        self.issuers.load_full()
    }

    /// Returns whether anonymous requests to this path are allowed.
    pub(super) fn allows_anonymous(&self, path: &str) -> bool {
        self.anonymous.allows(path)
    }
}

impl Settings {
    /// Validates the settings, and the files that they name.
    pub(crate) fn check(&self) -> Result<(), AuthenticationError> {
        load(self).map(drop)
    }
}

/// The settings with the contents of their files.
struct Loaded {
    text: String,
    config: Configuration,
    issuers: Issuers,
    anonymous: Anonymous,
    webhook: Option<TokenWebhook>,
    static_tokens: StaticTokens,
}

fn load(settings: &Settings) -> Result<Loaded, AuthenticationError> {
    let (text, config, issuers) = match (&settings.path, &settings.text) {
        (None, None) => (String::new(), Configuration::default(), Issuers::default()),
        (None, Some(text)) => {
            let wrong = |why: String| AuthenticationError::Content { path: "--oidc-*".to_owned(), why };
            let (config, issuers) = load_configuration(text, settings).map_err(wrong)?;
            (text.clone(), config, issuers)
        }
        (Some(path), _) => {
            let text = read(path)?;
            let wrong = |why: String| AuthenticationError::Content { path: path.display().to_string(), why };
            let (config, issuers) = load_configuration(&text, settings).map_err(wrong)?;
            (text, config, issuers)
        }
    };
    let anonymous = match (&config.anonymous, settings.anonymous) {
        (Some(_), Some(_)) => {
            let path = settings.path.as_deref().map(|p| p.display().to_string());
            let why = "--anonymous-auth flag cannot be set when anonymous field is configured in authentication configuration file";
            let why = FieldError::forbidden("anonymous", why).to_string();
            return Err(AuthenticationError::Content { path: path.unwrap_or_default(), why });
        }
        (Some(in_file), None) => in_file.clone(),
        (None, flag) => Anonymous { enabled: flag.unwrap_or(true), conditions: Vec::new() },
    };
    let webhook = settings.webhook.as_ref().map(TokenWebhook::new).transpose()?;
    let static_tokens = settings.token_file.as_deref().map(read_tokens).transpose()?.unwrap_or_default();
    Ok(Loaded { text, config, issuers, anonymous, webhook, static_tokens })
}

fn read_tokens(path: &Path) -> Result<StaticTokens, AuthenticationError> {
    let text = read(path).map_err(|error| AuthenticationError::TokenFile(error.to_string()))?;
    StaticTokens::parse(&text)
        .map_err(|why| AuthenticationError::TokenFile(format!("{}: {why}", path.display())))
}

fn read(path: &Path) -> Result<String, AuthenticationError> {
    let wrong = |source| AuthenticationError::File { path: path.display().to_string(), source };
    std::fs::read(path).map(base::config_file::to_text).map_err(wrong)
}

fn load_configuration(text: &str, settings: &Settings) -> Result<(Configuration, Issuers), String> {
    let (config, compiled_claims) =
        Configuration::parse(text, &settings.issuers).map_err(|e: ConfigError| e.to_string())?;
    let algorithms = algorithms(&settings.algorithms)?;
    let started =
        Issuers::start(&config, compiled_claims, &algorithms).map_err(|e: TrustError| e.to_string())?;
    Ok((config, started))
}

impl Authn {
    /// Reloads the configuration file when it changes. If the new one is invalid, the error is logged and the old one
    /// stays in use.
    pub(crate) async fn reload(&self) {
        let Some(path) = &self.settings.path else { return };
        let mut changes = FileWatcher::new(path);
        let mut reloads = ReloadStatus::new("authentication", path, &self.text);
        loop {
            changes.next().await;
            let Some(text) = reloads.changed(&self.metrics.reloads) else { continue };
            match self.apply(&text).await {
                Ok(()) => reloads.record_success(text, &self.metrics.reloads),
                Err((why, again)) => reloads.record_failure(text, &why, again, &self.metrics.reloads),
            }
        }
    }

    /// Applies a new configuration. The error gives the reason, and whether retrying the same text can succeed.
    async fn apply(&self, text: &str) -> Result<(), (String, bool)> {
        let (config, issuers) = load_configuration(text, &self.settings).map_err(|why| (why, false))?;
        if config.anonymous != self.anonymous_in_file {
            let error = FieldError::forbidden("anonymous", "changed from initial configuration file");
            return Err((error.to_string(), false));
        }
        issuers.ready(ISSUER_READY_TIMEOUT).await.map_err(|why| (why, true))?;
        self.issuers.store(Arc::new(issuers));
        Ok(())
    }
}
