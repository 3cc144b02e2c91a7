//! The Secret with the account of a namespace. It also has the pauses of failed orders, which a new leader must keep.

use super::server::{Failure, Server};
use crate::plan::{
    Order, THUMBPRINT_KEY,
    acme::{ACCOUNT, ACCOUNT_KEY},
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use client::Api;
use instant_acme::{Account, Key};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{ByteString, api::core::v1::Secret};
use kube::api::{Patch, PatchParams, PostParams};
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use rustls_pki_types::PrivatePkcs8KeyDer;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

/// Begins the annotation of an order. Its value is `FAILURES END-OF-PAUSE`.
const PAUSE_PREFIX: &str = "trireme.io/pause-";
/// Annotations of abandoned orders are removed this long after their end.
const PAUSE_KEPT: SignedDuration = SignedDuration::from_hours(24);

/// Returns the account of the namespace. Its key is stored before it is registered, so that each namespace registers once.
pub async fn register(order: &Order, secrets: &Api<Secret>, server: &Server) -> Result<Account, Failure> {
    let key = stored(secrets).await?.data.and_then(|mut data| data.remove(ACCOUNT_KEY));
    let der = PrivatePkcs8KeyDer::from(
        key.ok_or_else(|| format!("Secret {ACCOUNT} has no {ACCOUNT_KEY}: delete it"))?.0,
    );
    let key = (Key::from_pkcs8_der(der.clone_key())?, der.into());
    Ok(Account::builder_with_http(Box::new(server.clone()))
        .create_from_key(key, order.directory.clone())
        .await?
        .0)
}

async fn stored(secrets: &Api<Secret>) -> Result<Secret, Failure> {
    if let Some(stored) = secrets.get_opt(ACCOUNT).await? {
        return Ok(stored);
    }
    let key = Key::generate_pkcs8()?.1.secret_pkcs8_der().to_vec();
    let data = [(THUMBPRINT_KEY, thumbprint(&key)?.into()), (ACCOUNT_KEY, key)];
    let mut secret = Secret {
        data: Some(data.map(|(name, bytes)| (name.into(), ByteString(bytes))).into()),
        ..Secret::default()
    };
    secret.metadata.name = Some(ACCOUNT.into());
    match secrets.create(&PostParams::default(), &secret).await {
        // Another order of the namespace came first.
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(secrets.get(ACCOUNT).await?),
        created => Ok(created?),
    }
}

/// Returns the thumbprint (RFC 7638) of a P-256 key. The library reveals it only after the registration.
fn thumbprint(key: &[u8]) -> Result<String, Failure> {
    let pair =
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key, &ring::rand::SystemRandom::new());
    let point = *pair.map_err(|error| error.to_string())?.public_key();
    let [x, y] = [1..33, 33..65].map(|range| BASE64_URL_SAFE_NO_PAD.encode(&point.as_ref()[range]));
    Ok(BASE64_URL_SAFE_NO_PAD
        .encode(Sha256::digest(format!(r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#))))
}

fn annotation(order: &Order) -> String {
    let identity = json!([order.secret, order.hosts, order.directory]).to_string();
    format!("{PAUSE_PREFIX}{}", hex::encode(&Sha256::digest(identity)[..8]))
}

fn parse_pause(text: &str) -> Option<(u32, Timestamp)> {
    let (failures, end) = text.split_once(' ')?;
    Some((failures.parse().ok()?, end.parse().ok()?))
}

/// Returns the number of failures of an order, and the end of its pause.
pub async fn pause(order: &Order, secrets: &Api<Secret>) -> Result<Option<(u32, Timestamp)>, kube::Error> {
    let annotations = secrets.get_opt(ACCOUNT).await?.and_then(|account| account.metadata.annotations);
    Ok(annotations.and_then(|annotations| parse_pause(annotations.get(&annotation(order))?)))
}

pub async fn set_pause(
    order: &Order,
    secrets: &Api<Secret>,
    pause: Option<(u32, Timestamp)>,
) -> Result<(), kube::Error> {
    let Some(account) = secrets.get_opt(ACCOUNT).await? else { return Ok(()) };
    let is_over = |value: &str| {
        parse_pause(value).is_none_or(|(_, end)| Timestamp::now().duration_since(end) > PAUSE_KEPT)
    };
    let annotations = account.metadata.annotations.into_iter().flatten();
    let removed = annotations.filter(|(key, value)| {
        *key == annotation(order) || (key.starts_with(PAUSE_PREFIX) && is_over(value))
    });
    let mut changes: Map<_, _> = removed.map(|(key, _)| (key, Value::Null)).collect();
    changes.extend(pause.map(|(failures, end)| (annotation(order), format!("{failures} {end:.0}").into())));
    if !changes.is_empty() {
        secrets
            .patch(
                ACCOUNT,
                &PatchParams::default(),
                &Patch::Merge(json!({"metadata": {"annotations": changes}})),
            )
            .await?;
    }
    Ok(())
}
