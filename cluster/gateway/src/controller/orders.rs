//! Orders certificates from an ACME server, and stores them in Secrets.

use super::reports::message;
use crate::plan::{
    CERTIFICATE_KEY, Order, PRIVATE_KEY,
    acme::{ACCOUNT, ACCOUNT_KEY, KEY, THUMBPRINT_KEY, issuer_label, issuer_of},
};
use bytes::Bytes;
use client::{EventType, Recorder};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, HttpClient, Identifier, Key,
    NewOrder, OrderStatus, RetryPolicy,
};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::{Api, api::PostParams};
use rustls_pki_types::PrivatePkcs8KeyDer;
use std::{error::Error, sync::Arc, time::Duration};
use tokio::{
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

/// Time for the thumbprint of an account to reach the proxies.
const PROPAGATION: Duration = Duration::from_secs(5);
/// Time limit of one attempt.
const ATTEMPT: Duration = Duration::from_secs(300);
/// Pause after an attempt: the first, doubled up to the longest. Public servers allow few failures per hour.
const FIRST_PAUSE: Duration = Duration::from_secs(120);
const LONGEST_PAUSE: Duration = Duration::from_secs(4 * 3600);
const CONCURRENT_ORDERS: usize = 4;
const RESPONSE_BYTES: usize = 1 << 20;

type Failure = Box<dyn Error + Send + Sync>;

/// One task for each order. It repeats its attempts until plans no longer contain the order.
pub struct Orders {
    client: kube::Client,
    recorder: Recorder,
    slots: Arc<Semaphore>,
    running: Vec<(Order, AbortOnDropHandle<()>)>,
}

impl Orders {
    pub fn new(client: kube::Client, recorder: Recorder) -> Self {
        Self { client, recorder, slots: Semaphore::new(CONCURRENT_ORDERS).into(), running: Vec::new() }
    }

    pub fn update(&mut self, due: &[(Order, bool)]) {
        self.running.retain(|(running, _)| due.iter().any(|(order, _)| order == running));
        for (order, is_serving) in due {
            if *is_serving && !self.running.iter().any(|(running, _)| running == order) {
                let secrets = Api::namespaced(self.client.clone(), &order.namespace);
                let task =
                    tokio::spawn(repeat(order.clone(), secrets, self.recorder.clone(), self.slots.clone()));
                self.running.push((order.clone(), AbortOnDropHandle::new(task)));
            }
        }
    }
}

async fn repeat(order: Order, secrets: Api<Secret>, recorder: Recorder, slots: Arc<Semaphore>) {
    let (mut pause, secret) = (FIRST_PAUSE, &order.secret);
    loop {
        let slot = slots.acquire().await;
        let result = timeout(ATTEMPT, attempt(&order, &secrets, &recorder)).await;
        drop(slot);
        if let Err(error) = result.unwrap_or_else(|late| Err(late.into())) {
            let error = error.downcast_ref().map_or_else(|| error.to_string(), message);
            let text = format!(
                "Cannot get a certificate for Secret {secret}, retrying in {} s: {error}",
                pause.as_secs()
            );
            recorder.event(&order.object, EventType::Warning, "CertificateFailed", text);
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

async fn attempt(order: &Order, secrets: &Api<Secret>, recorder: &Recorder) -> Result<(), Failure> {
    let account = account(order, secrets).await?;
    sleep(PROPAGATION).await;
    let hosts: Vec<_> = order.hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut pending = account.new_order(&NewOrder::new(&hosts)).await?;
    let mut authorizations = pending.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            challenge.ok_or("the server offers no HTTP-01 challenge")?.set_ready().await?;
        }
    }
    let polling = RetryPolicy::new().backoff(1.5).timeout(ATTEMPT / 3);
    if pending.poll_ready(&polling).await? != OrderStatus::Ready {
        let mut authorizations = pending.authorizations();
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if let Some(problem) =
                authorization.refresh().await?.challenges.iter().find_map(|c| c.error.clone())
            {
                return Err(problem.into());
            }
        }
        return Err("the server has refused the order".into());
    }
    let key = rcgen::KeyPair::generate()?;
    let mut request = rcgen::CertificateParams::new(Vec::from_iter(order.hosts.iter().cloned()))?;
    request.distinguished_name = rcgen::DistinguishedName::new();
    pending.finalize_csr(request.serialize_request(&key)?.der()).await?;
    let chain = pending.poll_certificate(&polling).await?;
    let text = format!("Got a certificate for Secret {}", order.secret);
    // Before the write, which ends this task.
    recorder.event(&order.object, EventType::Normal, "CertificateIssued", text);
    store(order, secrets, [(CERTIFICATE_KEY, chain.into()), (PRIVATE_KEY, key.serialize_pem().into())]).await
}

/// Returns the account of the namespace. Its key is created at the first order.
async fn account(order: &Order, secrets: &Api<Secret>) -> Result<Account, Failure> {
    let roots = https::parse_roots(order.ca.as_deref().unwrap_or_default().as_bytes())?;
    let client = https::Client::new(https::config_with_roots(roots)?.with_no_client_auth())?;
    let register = async |der: PrivatePkcs8KeyDer<'static>| {
        let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
        let builder = Account::builder_with_http(Box::new(Https(client.clone())));
        Ok::<_, Failure>(builder.create_from_key(key, order.directory.clone()).await?.0)
    };
    let stored = match secrets.get_opt(ACCOUNT).await? {
        Some(stored) => stored,
        None => {
            let (_, der) = Key::generate_pkcs8()?;
            let thumbprint = register(der.clone_key()).await?.key_thumbprint().into();
            let mut secret = Secret::default();
            secret.metadata.name = Some(ACCOUNT.into());
            insert(&mut secret, [(ACCOUNT_KEY, der.secret_pkcs8_der().into()), (THUMBPRINT_KEY, thumbprint)]);
            match secrets.create(&PostParams::default(), &secret).await {
                // Another order of the namespace came first.
                Err(kube::Error::Api(status)) if status.code == 409 => secrets.get(ACCOUNT).await?,
                created => created?,
            }
        }
    };
    let key = stored.data.and_then(|mut data| data.remove(ACCOUNT_KEY));
    register(key.ok_or_else(|| format!("Secret {ACCOUNT} has no {ACCOUNT_KEY}: delete it"))?.0.into()).await
}

async fn store(order: &Order, secrets: &Api<Secret>, data: [(&str, Vec<u8>); 2]) -> Result<(), Failure> {
    let stored = secrets.get_opt(&order.secret).await?;
    if stored.as_ref().is_some_and(|secret| issuer_of(secret).is_none()) {
        return Err("someone else has created the Secret".into());
    }
    let new = || Secret { type_: Some("kubernetes.io/tls".into()), ..Secret::default() };
    let (exists, mut secret) = (stored.is_some(), stored.unwrap_or_else(new));
    secret.metadata.name = Some(order.secret.clone());
    secret.metadata.labels.get_or_insert_default().insert(KEY.into(), issuer_label(&order.directory));
    insert(&mut secret, data);
    match exists {
        true => secrets.replace(&order.secret, &PostParams::default(), &secret).await?,
        false => secrets.create(&PostParams::default(), &secret).await?,
    };
    Ok(())
}

fn insert(secret: &mut Secret, data: [(&str, Vec<u8>); 2]) {
    secret.data.get_or_insert_default().extend(data.map(|(key, bytes)| (key.to_owned(), ByteString(bytes))));
}

struct Https(https::Client);

impl HttpClient for Https {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let (client, url) = (self.0.clone(), request.uri().clone());
        let failed = move |error| instant_acme::Error::Other(format!("{url}: {error}").into());
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;
            let response =
                client.send(http::Request::from_parts(head, body.to_bytes()), RESPONSE_BYTES).await;
            Ok(response.map_err(failed)?.map(Full::new).into())
        })
    }
}
