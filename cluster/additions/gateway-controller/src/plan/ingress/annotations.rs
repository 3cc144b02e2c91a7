//! Reads the annotations of an Ingress, or the keys of a class's ConfigMap, and records the effect of each.

use super::unsupported::{self, Judgement, NGINX};
use crate::plan::objects::Lookup;
use gateway::text::quoted;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc};

/// Limit of a value, except for lists and snippets, whose names have one of these parts.
const VALUE_BYTES: usize = 4096;
const LONG_VALUES: [&str; 6] = ["range", "list", "cidr", "origin", "alias", "snippet"];
const LINE_BYTES: usize = 32;
/// Beginnings of names, and the annotation without which they are not read.
const DEPENDENT: [(&str, &str); 14] = [
    ("canary-by-header-", "canary-by-header"),
    ("cors-", "enable-cors"),
    ("canary-", "canary"),
    ("session-cookie-", "affinity"),
    ("affinity-", "affinity"),
    ("auth-tls-", "auth-tls-secret"),
    ("auth-secret", "auth-type"),
    ("auth-realm", "auth-type"),
    ("auth-signin", "auth-url"),
    ("auth-re", "auth-url"),
    ("auth-method", "auth-url"),
    ("auth-snippet", "auth-url"),
    ("proxy-ssl-verify", "proxy-ssl-secret"),
    ("custom-http-errors", "default-backend"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
/// Effect of an annotation, a path or a whole Ingress.
pub enum Effect {
    /// It has its meaning.
    Works,
    /// It has no effect.
    Ignored,
    /// Its requests get 503.
    Closes,
}

#[derive(Clone)]
pub struct Verdict {
    pub key: String,
    pub effect: Effect,
    /// Continues a sentence that begins with the key.
    pub reason: String,
    /// The object that it needs, if that is the reason.
    pub missing: Option<Missing>,
}

/// An object that was not found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Missing {
    /// `Secret`, `ConfigMap`, or the `Service` of `auth-url`.
    pub kind: &'static str,
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}

/// Scope of references to Secrets and ConfigMaps.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub lookup: &'a dyn Lookup,
    pub namespace: &'a str,
    pub allows_other_namespaces: bool,
}

pub type Values = BTreeMap<String, String>;

pub struct Annotations<'a> {
    prefix: &'static str,
    /// Without the prefix.
    unread: BTreeMap<&'a str, &'a str>,
    foreign: Vec<(&'a str, &'a str)>,
    /// The class's values for missing annotations.
    defaults: Option<&'a Values>,
    pub scope: Scope<'a>,
    pub verdicts: Vec<Verdict>,
    /// A measure of the work of reading Secrets: their bytes, and more for each line.
    pub secret_bytes: usize,
}

/// Empty values count as missing: charts write them for unset options. An empty list of allowed addresses is invalid.
fn given(values: Option<&Values>) -> impl Iterator<Item = (&str, &str)> {
    values.into_iter().flatten().map(|(key, value)| (key.as_str(), value.trim())).filter(|(key, value)| {
        !value.is_empty()
            || ["/allowlist-source-range", "/whitelist-source-range"].iter().any(|name| key.ends_with(name))
    })
}

/// Returns whether an Ingress may restrict access, without reading its annotations.
pub fn may_restrict(annotations: Option<&Values>) -> bool {
    given(annotations).any(|(key, value)| matches!(unsupported::judge(key, value), Judgement::MayRestrict))
}

/// Returns the value of an annotation of ingress-nginx, without recording it.
pub fn peek<'a>(annotations: Option<&'a Values>, name: &str) -> Option<&'a str> {
    Some(annotations?.get(&format!("{NGINX}{name}"))?.trim()).filter(|value| !value.is_empty())
}

pub fn boolean(value: &str) -> Result<bool, String> {
    match value {
        "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
        "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
        _ => Err(format!("{} is neither true nor false", quoted(value))),
    }
}

pub fn number(value: &str) -> Result<u32, String> {
    value.parse().map_err(|_| format!("{} is not a number", quoted(value)))
}

pub fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Returns a parser for one of these words.
pub fn one_of<T: Copy>(choices: &[(&str, T)]) -> impl Fn(&str) -> Result<T, String> {
    move |value| {
        let found =
            choices.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)).map(|(_, meaning)| *meaning);
        let words = || Vec::from_iter(choices.iter().map(|(word, _)| *word)).join(", ");
        found.ok_or_else(|| format!("{} is not among the supported values: {}", quoted(value), words()))
    }
}

impl<'a> Annotations<'a> {
    pub fn of_ingress(annotations: Option<&'a Values>, defaults: &'a Values, scope: Scope<'a>) -> Self {
        let (own, foreign): (Vec<_>, _) = given(annotations).partition(|(key, _)| key.starts_with(NGINX));
        let unread = own.into_iter().map(|(key, value)| (&key[NGINX.len()..], value)).collect();
        Self {
            prefix: NGINX,
            unread,
            foreign,
            defaults: Some(defaults),
            scope,
            verdicts: Vec::new(),
            secret_bytes: 0,
        }
    }

    pub fn of_class(data: &'a Values, scope: Scope<'a>) -> Self {
        let unread = given(Some(data)).collect();
        Self {
            prefix: "",
            unread,
            foreign: Vec::new(),
            defaults: None,
            scope,
            verdicts: Vec::new(),
            secret_bytes: 0,
        }
    }

    /// Reads a value. An invalid one is ignored.
    pub fn read<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        self.take(name, Effect::Ignored, parse)
    }

    /// Reads a value that decides who reaches what. An invalid one closes the Ingress.
    pub fn require<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Result<T, String>) -> Option<T> {
        self.take(name, Effect::Closes, parse)
    }

    pub fn flag(&mut self, name: &str) -> Option<bool> {
        self.read(name, boolean)
    }

    pub fn peek(&self, name: &str) -> Option<&'a str> {
        self.unread.get(name).copied()
    }

    pub fn has(&self, name: &str) -> bool {
        self.unread.contains_key(name)
    }

    fn take<T>(
        &mut self,
        name: &str,
        effect: Effect,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        // The class reports its own invalid values.
        let Some(value) = self.unread.remove(name) else { return parse(self.defaults?.get(name)?).ok() };
        let is_too_long = value.len() > VALUE_BYTES && !LONG_VALUES.iter().any(|part| name.contains(part));
        let too_long = || Err(format!("it has {} bytes, the limit is {VALUE_BYTES}", value.len()));
        let result = if is_too_long { too_long() } else { parse(value) };
        match &result {
            Ok(_) => self.record(name, Effect::Works, String::new()),
            Err(error) => self.record(name, effect, format!("is invalid: {error}")),
        }
        result.ok()
    }

    /// Reads `[NAMESPACE/]NAME` of a Secret. `effect` applies if that is not usable.
    pub fn secret<T>(
        &mut self,
        name: &str,
        effect: Effect,
        parse: impl FnOnce(&Arc<Secret>) -> Result<T, String>,
    ) -> Option<T> {
        let lookup = self.scope.lookup;
        let mut bytes = 0;
        let result = self.object(name, ("Secret", effect), |namespace, name| {
            let secret = lookup.secret(namespace, name)?;
            let values = secret.data.iter().flatten().map(|(_, value)| &value.0);
            bytes = values
                .map(|value| value.len() + LINE_BYTES * value.split(|byte| *byte == b'\n').count())
                .sum();
            Some(parse(&secret))
        });
        self.secret_bytes += bytes;
        result
    }

    /// Like [`Self::secret`], for a ConfigMap that an Ingress cannot do without.
    pub fn config_map<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&Values) -> Result<T, String>,
    ) -> Option<T> {
        let lookup = self.scope.lookup;
        let read = |map: Arc<ConfigMap>| crate::plan::references::values(&map).and_then(parse);
        self.object(name, ("ConfigMap", Effect::Closes), |namespace, name| {
            lookup.config_map(namespace, name).map(read)
        })
    }

    fn object<T>(
        &mut self,
        annotation: &str,
        (kind, effect): (&'static str, Effect),
        read: impl FnOnce(&str, &str) -> Option<Result<T, String>>,
    ) -> Option<T> {
        let scope = self.scope;
        let mut missing = None;
        let result = self.take(annotation, effect, |value| {
            let (namespace, name) = value.split_once('/').unwrap_or((scope.namespace, value));
            if namespace != scope.namespace && !scope.allows_other_namespaces {
                return Err(format!(
                    "{kind} {} is in another namespace, and the class does not set allow-cross-namespace-resources",
                    quoted(value)
                ));
            }
            let result = read(namespace, name).unwrap_or_else(|| {
                missing = Some(Missing { kind, namespace: namespace.into(), name: name.into() });
                Err("it does not exist".into())
            });
            result.map_err(|error| format!("{kind} {namespace}/{name}: {error}"))
        });
        self.verdicts
            .last_mut()
            .into_iter()
            .zip(missing)
            .for_each(|(verdict, missing)| verdict.missing = Some(missing));
        result
    }

    /// Records or replaces the effect of an annotation.
    pub fn record(&mut self, name: &str, effect: Effect, reason: String) {
        let key = format!("{}{name}", self.prefix);
        self.verdicts.retain(|verdict| verdict.key != key);
        self.verdicts.push(Verdict { key, effect, reason, missing: None });
    }

    /// Judges the unread values, except for these.
    pub fn reject_unread(&mut self, is_kept: impl Fn(&str) -> bool) {
        for (name, value) in self.unread.extract_if(.., |name, _| !is_kept(name)) {
            let needed = DEPENDENT.iter().find(|(start, _)| {
                name.starts_with(start) && !name.contains("conditional") && *name != *"proxy-ssl-verify-depth"
            });
            let restricting = unsupported::restricting_annotation(name, value);
            let reason = match (restricting.filter(|known| *known != name), needed) {
                (Some(known), _) => format!("does not exist: correct it to {known}, or remove it"),
                (_, Some((_, needed))) => format!("needs a valid {needed}"),
                _ => "is not supported".into(),
            };
            let is_setting = self.prefix.is_empty();
            let may_restrict =
                if is_setting { unsupported::nginx_may_restrict(name, value) } else { restricting.is_some() };
            let effect = if may_restrict { Effect::Closes } else { Effect::Ignored };
            self.verdicts.push(Verdict {
                key: format!("{}{name}", self.prefix),
                effect,
                reason,
                missing: None,
            });
        }
    }

    /// Judges the annotations of other controllers. Returns whether one of them requires TLS.
    pub fn read_foreign(&mut self) -> bool {
        let mut requires_tls = false;
        for (key, value) in std::mem::take(&mut self.foreign) {
            let (effect, reason) = match unsupported::judge(key, value) {
                Judgement::Unrelated => continue,
                Judgement::RequiresTls => (Effect::Works, ""),
                Judgement::Harmless => (Effect::Ignored, "is for another controller"),
                Judgement::MayRestrict => (Effect::Closes, "is for another controller"),
            };
            requires_tls |= effect == Effect::Works;
            self.verdicts.push(Verdict { key: key.into(), effect, reason: reason.into(), missing: None });
        }
        requires_tls
    }
}

impl Verdict {
    /// Returns the reason and message of its event; `noun` is what the key is.
    pub fn event(&self, noun: &str) -> Option<(&'static str, String)> {
        let (reason, effect) = match self.effect {
            Effect::Works => return None,
            Effect::Ignored => ("AnnotationIgnored", "It has no effect"),
            Effect::Closes => ("RequestsRefused", "It may restrict access, so all requests get 503"),
        };
        Some((reason, format!("The {noun} {} {}. {effect}", self.key, self.reason)))
    }
}
