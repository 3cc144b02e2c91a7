//! Starts Trireme's API server or kube-apiserver, with the same webhooks and audit policy.

use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use apiserver::{AuditConfig, LogConfig, TokenReviewVersion, TokenWebhookConfig};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use pki::Pki;
use serde_json::{Value, json};
use test_support::wait;

use super::AUDIENCE;
use super::cases::{KINDS, WIDGETS, widget};
use crate::reference::Server;
use crate::support::{Cluster, free_address};

/// The configuration files, and the audit log.
pub struct Files {
    dir: tempfile::TempDir,
    pub pki: Pki,
}

/// A process that is killed when it is dropped.
pub struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Files {
    pub fn new() -> Files {
        let dir = tempfile::tempdir().unwrap();
        Files { pki: Pki::create(&dir.path().join("pki")).unwrap(), dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, content: impl ToString) {
        std::fs::write(self.path(name), content.to_string()).unwrap();
    }

    fn client_config(&self, url: &str) -> Value {
        json!({"url": format!("{url}/hook/path"), "caBundle": STANDARD.encode(self.pki.ca_pem())})
    }

    /// `url`: that of the mock.
    pub fn write_configuration(&self, url: &str) {
        let client = self.client_config(url);
        let cluster = json!({"server": client["url"], "certificate-authority-data": client["caBundle"]});
        let kubeconfig = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "s", "user": "u"}}],
            "clusters": [{"name": "s", "cluster": cluster}], "users": [{"name": "u", "user": {"token": "secret"}}]});
        self.write("kubeconfig", kubeconfig);
        let webhook = json!({"timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": self.path("kubeconfig")},
            "matchConditionSubjectAccessReviewVersion": "v1",
            "matchConditions": [{"expression": "request.user.startsWith('case-')"}]});
        let authorizers = json!([{"type": "Node", "name": "node"},
            {"type": "Webhook", "name": "hook", "webhook": webhook}, {"type": "RBAC", "name": "rbac"}]);
        let kind = "AuthorizationConfiguration";
        self.write(
            "authorization",
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": kind, "authorizers": authorizers}),
        );
        let rules = json!([{"level": "Metadata", "omitStages": ["RequestReceived"], "userGroups": ["system:masters"]}]);
        self.write("policy", json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": rules}));
    }

    pub async fn start_trireme(&self) -> (Server, Cluster) {
        let cluster = Cluster::start_with(|config| {
            let (kubeconfig, version) = (self.path("kubeconfig"), TokenReviewVersion::V1beta1);
            config.token_webhook =
                Some(TokenWebhookConfig { kubeconfig, version, cache: TokenWebhookConfig::CACHE });
            config.authorization_config = Some(self.path("authorization"));
            let log = Some(LogConfig::new(&self.path("audit.log")));
            config.audit = Some(AuditConfig { policy_file: self.path("policy"), log, webhook: None });
        })
        .await;
        (Server(client::in_process(cluster.admin().service)), cluster)
    }

    pub async fn start_kubernetes(&self) -> (Server, [Process; 2]) {
        let [clients, peers, api] = [(); 3].map(|()| free_address());
        self.write("tokens", "admin,admin,admin,system:masters\n");
        let signer = self.pki.issue_server("signer", &["signer".to_owned()]).unwrap();
        self.write("key", format!("{}{}", signer.cert_pem, signer.key_pem.expose()));
        let etcd = format!(
            "etcd --data-dir=etcd --unsafe-no-fsync --listen-client-urls=http://{clients} \
            --advertise-client-urls=http://{clients} --listen-peer-urls=http://{peers}"
        );
        // The watch cache would convert all objects on its own.
        let server = format!(
            "kube-apiserver --etcd-servers=http://{clients} --bind-address={} --secure-port={} --cert-dir=certificates \
            --advertise-address=192.0.2.1 --endpoint-reconciler-type=none --service-cluster-ip-range=10.96.0.0/16 \
            --service-account-key-file=key --service-account-signing-key-file=key --service-account-issuer={AUDIENCE} \
            --token-auth-file=tokens --authentication-token-webhook-config-file=kubeconfig --watch-cache=false \
            --authorization-config=authorization --audit-policy-file=policy --audit-log-path=audit.log",
            api.ip(),
            api.port()
        );
        let processes = [etcd, server].map(|line| spawn(&line, self.dir.path()));
        let (urls, token) = (vec![format!("https://{api}")], Some("admin".into()));
        let endpoints = client::Endpoints { urls, token, trust: client::Trust::Anyone, ..Default::default() };
        let server = Server(client::connect(endpoints).unwrap());
        wait::until_async("kube-apiserver is ready", async || {
            let request = http::Request::get("/api/v1/namespaces/default").body(Vec::new()).unwrap();
            let log = || std::fs::read_to_string(self.path("kube-apiserver.log")).unwrap();
            server.0.request_text(request).await.map_err(|error| format!("{error}\n{}", log()))
        })
        .await;
        (server, processes)
    }

    /// Creates the custom kinds and the admission webhooks, and waits until they apply.
    pub async fn register(&self, server: &Server, url: &str) {
        let client = self.client_config(url);
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
        let versions = ["v1", "v2"]
            .map(|name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}));
        for (plural, kind, review) in KINDS {
            let webhook = json!({"clientConfig": client, "conversionReviewVersions": [review]});
            let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
                "versions": versions, "conversion": {"strategy": "Webhook", "webhook": webhook}});
            let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
            server
                .create(path, &json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec}))
                .await;
            until_code(server, Method::GET, &WIDGETS.replace("widgets", plural), &Value::Null, 200).await;
        }
        server.create(WIDGETS, &widget("stored")).await;
        for sort in ["mutating", "validating"] {
            let hooks = [("v1", "Fail"), ("v1", "Ignore"), ("v1beta1", "Fail"), ("v1beta1", "Ignore")].map(|(version, policy)| {
                let name = format!("{sort}-{version}-{}", policy.to_lowercase());
                json!({"name": format!("{name}.example.com"), "clientConfig": client, "sideEffects": "None",
                    "admissionReviewVersions": [version], "failurePolicy": policy, "timeoutSeconds": 30,
                    "objectSelector": {"matchLabels": {"hook": name}},
                    "rules": [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["*"]}]})
            });
            let path = format!("/apis/admissionregistration.k8s.io/v1/{sort}webhookconfigurations");
            server.create(&path, &json!({"metadata": {"name": sort}, "webhooks": hooks})).await;
            let mut probe = widget("probe");
            probe["metadata"]["labels"] = json!({"hook": format!("{sort}-v1-fail")});
            until_code(server, Method::POST, &format!("{WIDGETS}?dryRun=All"), &probe, 500).await;
        }
    }
}

async fn until_code(server: &Server, method: Method, path: &str, body: &Value, code: u16) {
    wait::until_async(path, async || {
        let (head, body) = super::send(server, (method.as_str(), path), "", body.to_string().into()).await;
        wait::check((head.status, body), |(found, _)| *found == code)
    })
    .await;
}

fn spawn(line: &str, dir: &Path) -> Process {
    let (program, arguments) = line.split_once(' ').unwrap();
    let log = std::fs::File::create(dir.join(format!("{program}.log"))).unwrap();
    let child = Command::new(program).args(arguments.split(' ')).current_dir(dir).stderr(log).spawn();
    Process(child.unwrap_or_else(|error| panic!("this test needs {program} on the PATH: {error}")))
}
