//! The caches of the controller. Those of Gateway API run while its CRDs are installed, those of Secrets and
//! ConfigMaps while there is something to serve.

use super::lookup::{CacheLookup, Certificates, Dependency, SharedCaches};
use super::pod_networks::DNS_SERVICE;
use crate::plan::{self, GROUP, Kind, Snapshot, trim_config_map, workload};
use client::{Api, Cache, Cacheable, Change};
use futures::{
    FutureExt, StreamExt,
    stream::{BoxStream, SelectAll},
};
use jiff::Timestamp;
use k8s_openapi::api::{
    core::v1::{ConfigMap, Node, Secret},
    networking::v1::{Ingress, IngressClass},
};
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};
use parking_lot::Mutex;
use serde_json::Value;
use std::{
    any::TypeId,
    collections::{BTreeMap, HashSet},
    time::Duration,
};

/// Versions of Gateway API in the order of preference. Their supported fields are the same.
const VERSIONS: [&str; 4] = ["v1", "v1beta1", "v1alpha3", "v1alpha2"];
/// Secrets that may contain certificates: those of Helm are large and many.
const SECRET_TYPES: &str = "type!=helm.sh/release.v1,type!=kubernetes.io/service-account-token";
/// While a cache is being filled, the CRDs are checked at this interval: its CRD may have been deleted.
const SYNC_CHECK: Duration = Duration::from_secs(1);

/// A change that needs a new plan: always, or if the last plan has read this object.
enum Trigger {
    Always,
    IfRead(Option<Dependency>),
}

pub struct Watches {
    client: kube::Client,
    pub shared: SharedCaches,
    pub classes: Cache<IngressClass>,
    pub ingresses: Cache<Ingress>,
    pub custom: BTreeMap<Kind, (ApiResource, Cache<DynamicObject>)>,
    pub secrets: Option<Cache<Secret>>,
    config_maps: Option<Cache<ConfigMap>>,
    /// Never locked: the mutex makes the streams `Sync`.
    triggers: Mutex<SelectAll<BoxStream<'static, Trigger>>>,
    read: HashSet<Dependency>,
    checked: Certificates,
}

impl Watches {
    pub fn start(client: kube::Client, shared: SharedCaches) -> Self {
        let classes = Cache::builder(Api::all(client.clone())).consistent().start();
        let ingresses = Cache::builder(Api::all(client.clone())).consistent().start();
        let triggers = [
            triggers(&classes, |_| Trigger::Always),
            triggers(&ingresses, |_| Trigger::Always),
            triggers(&shared.definitions, |change| only_if(change.key.name.ends_with(GROUP))),
            triggers(&shared.nodes, |change| {
                only_if(change.old.as_deref().and_then(release) != change.new.as_deref().and_then(release))
            }),
            triggers(&shared.slices, |change| only_if(change.key.to_string().starts_with(DNS_SERVICE))),
            triggers(&shared.namespaces, if_read),
            triggers(&shared.services, if_read),
            triggers(&shared.deployments, if_read),
        ];
        Self {
            client,
            shared,
            classes,
            ingresses,
            custom: BTreeMap::new(),
            secrets: None,
            config_maps: None,
            triggers: Mutex::new(triggers.into_iter().collect()),
            read: HashSet::new(),
            checked: Certificates::new(),
        }
    }

    /// Returns at the next change that may affect the last plan.
    pub async fn changed(&mut self) {
        loop {
            match self.triggers.get_mut().next().await {
                Some(Trigger::IfRead(object))
                    if object.as_ref().is_none_or(|object| !self.read.contains(object)) => {}
                _ => return,
            }
        }
    }

    /// Notes which objects the last plan has read.
    pub fn follow(&mut self, lookup: CacheLookup) {
        (self.read, self.checked) = (lookup.read.into_inner(), lookup.checked.into_inner());
    }

    /// Starts and stops caches as needed, and returns the input of a plan when all are complete.
    pub async fn snapshot(&mut self) -> (Snapshot, CacheLookup) {
        loop {
            // The snapshot includes all changes so far.
            while let Some(Some(_)) = self.triggers.get_mut().next().now_or_never() {}
            self.follow_definitions();
            if !self.is_synced() {
                _ = tokio::time::timeout(SYNC_CHECK, self.synced()).await;
                continue;
            }
            let snapshot = Snapshot {
                ingress_classes: self.classes.list(),
                ingresses: self.ingresses.list(),
                custom: self.custom.iter().map(|(kind, (_, cache))| (*kind, cache.list())).collect(),
                now: Timestamp::now(),
                ..Snapshot::default()
            };
            if !self.follow_needs(plan::needs(&snapshot, &self.lookup())) {
                let mut lookup = self.lookup();
                lookup.checked_before = std::mem::take(&mut self.checked);
                return (snapshot, lookup);
            }
        }
    }

    fn is_synced(&self) -> bool {
        self.classes.is_synced()
            && self.ingresses.is_synced()
            && self.custom.values().all(|(_, cache)| cache.is_synced())
            && self.secrets.iter().all(Cache::is_synced)
            && self.config_maps.iter().all(Cache::is_synced)
    }

    fn synced(&self) -> impl Future<Output = Vec<()>> {
        let custom = self.custom.values().map(|(_, cache)| cache.synced().boxed());
        let fixed = [self.classes.synced().boxed(), self.ingresses.synced().boxed()];
        let secrets = self.secrets.iter().map(|cache| cache.synced().boxed());
        let config_maps = self.config_maps.iter().map(|cache| cache.synced().boxed());
        futures::future::join_all(custom.chain(fixed).chain(secrets).chain(config_maps).collect::<Vec<_>>())
    }

    fn follow_definitions(&mut self) {
        for kind in Kind::all() {
            let definition = self.shared.definitions.get("", &format!("{}.{GROUP}", kind.plural()));
            let Some(version) = definition.and_then(|definition| served_version(&definition.data)) else {
                self.custom.remove(&kind);
                continue;
            };
            if self.custom.get(&kind).is_none_or(|(resource, _)| resource.version != version) {
                let name = GroupVersionKind::gvk(GROUP, version, kind.name());
                let resource = ApiResource::from_gvk_with_plural(&name, kind.plural());
                let cache =
                    Cache::builder(Api::all_with(self.client.clone(), &resource)).consistent().start();
                self.triggers.get_mut().push(triggers(&cache, |_| Trigger::Always));
                self.custom.insert(kind, (resource, cache));
            }
        }
    }

    /// Returns whether a cache was started.
    fn follow_needs(&mut self, (needs_secrets, needs_config_maps): (bool, bool)) -> bool {
        self.secrets.take_if(|_| !needs_secrets);
        self.config_maps.take_if(|_| !needs_config_maps);
        let mut is_started = false;
        if needs_secrets && self.secrets.is_none() {
            let cache = Cache::builder(Api::all(self.client.clone())).fields(SECRET_TYPES);
            let cache = cache.consistent().trim(trim_secret).start();
            self.triggers.get_mut().push(triggers(&cache, |change| {
                let is_own = change.both().any(|secret| workload::is_managed(&secret.metadata));
                if is_own {
                    only_if(!change.key.name.ends_with(&workload::endpoints_secret("")))
                } else {
                    if_read(change)
                }
            }));
            (self.secrets, is_started) = (Some(cache), true);
        }
        if needs_config_maps && self.config_maps.is_none() {
            let cache =
                Cache::builder(Api::all(self.client.clone())).consistent().trim(trim_config_map).start();
            self.triggers.get_mut().push(triggers(&cache, if_read));
            (self.config_maps, is_started) = (Some(cache), true);
        }
        is_started
    }

    pub fn lookup(&self) -> CacheLookup {
        let mut lookup = CacheLookup::new(self.shared.clone());
        (lookup.secrets, lookup.config_maps) = (self.secrets.clone(), self.config_maps.clone());
        lookup
    }

    /// Returns the release of the nodes, if all have the same.
    pub fn common_release(&self) -> Option<String> {
        let nodes = self.shared.nodes.list();
        let mut releases = nodes.iter().filter_map(|node| release(node));
        let first = releases.next()?;
        releases.all(|other| other == first).then(|| first.to_owned())
    }
}

fn triggers<K: Cacheable>(cache: &Cache<K>, map: fn(&Change<K>) -> Trigger) -> BoxStream<'static, Trigger> {
    cache.changes().map(move |change| map(&change)).boxed()
}

fn only_if(is_relevant: bool) -> Trigger {
    if is_relevant { Trigger::Always } else { Trigger::IfRead(None) }
}

fn if_read<K: Cacheable>(change: &Change<K>) -> Trigger {
    Trigger::IfRead(Some((TypeId::of::<K>(), change.key.clone())))
}

fn release(node: &Node) -> Option<&str> {
    Some(&node.status.as_ref()?.node_info.as_ref()?.kubelet_version)
}

fn served_version(definition: &Value) -> Option<&'static str> {
    let conditions = definition["status"]["conditions"].as_array()?;
    conditions
        .iter()
        .find(|condition| condition["type"] == "Established" && condition["status"] == "True")?;
    let versions = definition["spec"]["versions"].as_array()?;
    VERSIONS
        .into_iter()
        .find(|name| versions.iter().any(|version| version["name"] == *name && version["served"] == true))
}

fn trim_secret(secret: &mut Secret) {
    if !workload::is_managed(&secret.metadata) {
        plan::trim_secret(secret);
    }
}
