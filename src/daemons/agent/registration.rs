//! Checks the settings with which a node joins and registers, so that the servers will not refuse it.

use agent::contact::credentials::has_joined;
use anyhow::{Result, bail, ensure};
use api::formats::names;
use k8s_openapi::api::core::v1::Taint;
use kinds::admission::node_restriction;

use super::options::Settings;
use crate::support::config;

/// Returns the first problem.
pub fn check(settings: &Settings, taints: &[Taint]) -> Result<()> {
    let token = if has_joined(&settings.data_dir) { None } else { settings.token.as_ref() };
    config::check_join(&settings.join, token, "node")?;
    let name = &settings.name;
    refuse(&format!("node name {name:?} (--name)"), names::subdomain(name))?;
    refuse(
        &format!("node name {name:?} (--name), as the label kubernetes.io/hostname"),
        names::label_value(name),
    )?;
    for (key, value) in &settings.labels {
        refuse(&format!("label {key}={value}"), [names::qualified(key), names::label_value(value)].concat())?;
        ensure!(
            node_restriction::may_set_label(key),
            "a node may not give itself the label {key}: remove it from --node-labels, and run \
             `kubectl label node {name} {key}={value}` when the node has joined"
        );
    }
    for (index, Taint { key, value, effect, .. }) in taints.iter().enumerate() {
        let value = value.as_deref().unwrap_or_default();
        refuse(&format!("taint {key}={value}"), [names::qualified(key), names::label_value(value)].concat())?;
        let is_repeated = taints[..index].iter().any(|other| other.key == *key && other.effect == *effect);
        ensure!(!is_repeated, "--register-with-taints has {key}:{effect} twice");
    }
    Ok(())
}

fn refuse(what: &str, reasons: Vec<String>) -> Result<()> {
    match reasons.first() {
        Some(reason) => bail!("invalid {what}: {reason}"),
        None => Ok(()),
    }
}
