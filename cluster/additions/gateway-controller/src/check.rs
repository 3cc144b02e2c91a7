//! Reports how Ingresses would be served, without a cluster that serves them.

use crate::plan::{
    Cluster, Lookup,
    ingress::{self, Input, Verdict},
    parse_certificate, precedence,
};
use client::FromJson;
use gateway::certificates::Certificate;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{ConfigMap, Namespace, Secret, Service},
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, IngressClass},
};
use serde::Serialize;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

pub use crate::plan::ingress::{Effect, Missing};

/// The result for an Ingress, or for the ConfigMap with the settings of its controller.
#[derive(Serialize)]
pub struct Report {
    /// `KIND/NAMESPACE/NAME`.
    pub object: String,
    /// The worst effect of its findings.
    pub effect: Effect,
    /// One for each annotation or key, and for each problem of the rules.
    pub findings: Vec<Finding>,
}

/// Result for an annotation, a key or a rule.
#[derive(Serialize)]
pub struct Finding {
    /// Its name, or `spec`.
    pub subject: String,
    /// Effect on requests.
    pub effect: Effect,
    /// Reason or condition of the effect.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

type ByName<K> = HashMap<(String, String), Arc<K>>;

/// Ingresses, and the objects that they refer to as far as those are known.
#[derive(Default)]
pub struct Objects {
    ingresses: Vec<Ingress>,
    classes: Vec<Arc<IngressClass>>,
    pub(crate) services: ByName<Service>,
    /// By the namespace and name of their Service.
    pub(crate) slices: HashMap<(String, String), Vec<Arc<EndpointSlice>>>,
    secrets: ByName<Secret>,
    config_maps: ByName<ConfigMap>,
    absent: BTreeSet<Missing>,
}

fn get<K>(objects: &ByName<K>, namespace: &str, name: &str) -> Option<Arc<K>> {
    objects.get(&(namespace.to_owned(), name.to_owned())).cloned()
}

impl Objects {
    /// Adds an object, unless its kind is of no interest. `namespace` applies if it has none.
    ///
    /// # Errors
    /// The object is malformed.
    pub fn add(&mut self, mut object: Value, namespace: &str) -> Result<(), String> {
        fn typed<K: FromJson>(object: &Value) -> Result<K, String> {
            K::from_value(object)
                .map_err(|error| format!("{} {}: {error}", object["kind"], object["metadata"]["name"]))
        }
        let text =
            |field| object["metadata"][field].as_str().filter(|text| !text.is_empty()).map(str::to_owned);
        let key = (text("namespace").unwrap_or(namespace.into()), text("name").unwrap_or_default());
        object["metadata"]["namespace"] = key.0.clone().into();
        match (object["apiVersion"].as_str().unwrap_or_default(), object["kind"].as_str().unwrap_or_default())
        {
            (_, "Ingress") => self.ingresses.push(typed(&object)?),
            (_, "IngressClass") => self.classes.push(Arc::new(typed(&object)?)),
            ("v1", "Service") => _ = self.services.insert(key, Arc::new(typed(&object)?)),
            ("v1", "ConfigMap") => _ = self.config_maps.insert(key, Arc::new(typed(&object)?)),
            ("v1", "Secret") => {
                let mut secret: Secret = typed(&object)?;
                let given = secret.string_data.take().into_iter().flatten();
                secret
                    .data
                    .get_or_insert_default()
                    .extend(given.map(|(key, text)| (key, k8s_openapi::ByteString(text.into()))));
                self.secrets.insert(key, secret.into());
            }
            _ => {}
        }
        Ok(())
    }

    /// Notes that an object is known not to exist.
    pub fn note_absent(&mut self, object: Missing) {
        self.absent.insert(object);
    }

    /// Returns the reports, and the objects that they had to assume. `settings` has the namespace and name of the
    /// controller's ConfigMap.
    ///
    /// # Errors
    /// That ConfigMap is missing.
    pub fn check(&self, settings: Option<(&str, &str)>) -> Result<(Vec<Report>, BTreeSet<Missing>), String> {
        let mut reports = Vec::new();
        let mut missing = BTreeSet::new();
        let mut class = ingress::read_class(&BTreeMap::new(), "", self).0;
        if let Some((namespace, name)) = settings {
            let map = self
                .config_map(namespace, name)
                .ok_or_else(|| format!("ConfigMap {namespace}/{name} was not found"))?;
            let verdicts;
            (class, verdicts) = ingress::read_class(&map.data.clone().unwrap_or_default(), namespace, self);
            reports.push(report(
                format!("ConfigMap/{namespace}/{name}"),
                verdicts,
                Vec::new(),
                &self.absent,
                &mut missing,
            ));
        }
        // The Ingresses of each class share their hosts.
        let mut classes = BTreeMap::<_, Vec<_>>::new();
        let default = ingress::default_class(&self.classes);
        for ingress in &self.ingresses {
            classes.entry(ingress::class_name(ingress).or(default)).or_default().push(ingress);
        }
        for (name, mut ingresses) in classes {
            let object = self.classes.iter().find(|class| class.metadata.name.as_deref() == name);
            class.read_permissions(object.map_or(&Default::default(), |object| &object.metadata));
            ingresses.sort_by_key(|ingress| precedence(&ingress.metadata));
            let cluster = &Cluster::default();
            let owners = &BTreeMap::new();
            let (_, outcomes) = ingress::convert(&Input {
                ingresses: &ingresses,
                class: &class,
                cluster,
                owners,
                lookup: self,
                now: jiff::Timestamp::now(),
            });
            for (ingress, outcome) in ingresses.iter().zip(outcomes) {
                let (_, namespace, name) = precedence(&ingress.metadata);
                reports.push(report(
                    format!("Ingress/{namespace}/{name}"),
                    outcome.verdicts,
                    outcome.warnings,
                    &self.absent,
                    &mut missing,
                ));
            }
        }
        reports.sort_by(|a, b| a.object.cmp(&b.object));
        Ok((reports, missing))
    }
}

fn report(
    object: String,
    verdicts: Vec<Verdict>,
    mut warnings: Vec<(&str, String)>,
    absent: &BTreeSet<Missing>,
    all_missing: &mut BTreeSet<Missing>,
) -> Report {
    let mut findings = Vec::new();
    for Verdict { key, effect, reason, missing } in verdicts {
        let missing = missing.filter(|missing| !absent.contains(missing));
        let assumed = |missing: &Missing| {
            let Missing { kind, namespace, name } = missing;
            let state = if *kind == "Service" { "allows this namespace" } else { "is valid" };
            (Effect::Works, format!("if {kind} {namespace}/{name} exists and {state}"))
        };
        let (effect, reason) = missing.as_ref().map_or((effect, reason), assumed);
        findings.push(Finding { subject: key, effect, reason });
        all_missing.extend(missing);
    }
    findings.sort_by(|a, b| a.subject.cmp(&b.subject));
    warnings.dedup();
    for (event, reason) in warnings {
        let effect = match event {
            "RevocationListExpired" => Effect::Closes,
            // Services and certificates may be in other files, and fail in the same way with any controller.
            "BackendNotFound" | "InvalidCertificate"
                if reason.contains("does not exist") || reason.contains("names no") =>
            {
                continue;
            }
            // The Ingress that causes it has the finding.
            "HostClosed" => continue,
            "BackendNotFound" | "HostReserved" | "RequestsRefused" => Effect::Closes,
            _ => Effect::Ignored,
        };
        findings.push(Finding { subject: "spec".into(), effect, reason });
    }
    Report {
        object,
        effect: findings.iter().map(|finding| finding.effect).max().unwrap_or(Effect::Works),
        findings,
    }
}

impl Lookup for Objects {
    fn namespace(&self, _: &str) -> Option<Arc<Namespace>> {
        None
    }

    fn service(&self, namespace: &str, name: &str) -> Option<Arc<Service>> {
        get(&self.services, namespace, name)
    }

    fn slices(&self, namespace: &str, service: &str) -> Vec<Arc<EndpointSlice>> {
        self.slices.get(&(namespace.to_owned(), service.to_owned())).cloned().unwrap_or_default()
    }

    fn deployment(&self, _: &str, _: &str) -> Option<Arc<Deployment>> {
        None
    }

    fn secret(&self, namespace: &str, name: &str) -> Option<Arc<Secret>> {
        get(&self.secrets, namespace, name)
    }

    fn config_map(&self, namespace: &str, name: &str) -> Option<Arc<ConfigMap>> {
        get(&self.config_maps, namespace, name)
    }

    fn certificate(&self, secret: &Secret) -> Result<Arc<Certificate>, String> {
        parse_certificate(secret)
    }
}
