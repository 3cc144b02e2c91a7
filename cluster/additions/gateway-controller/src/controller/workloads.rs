//! Writes the objects of proxies with server-side apply, so that users can set all other fields.

use super::{reports::message, secrets::put, watches::Watches};
use crate::plan::Removal;
use crate::plan::secrets::{Data, FORMAT, Files, ROUTES_KEY};
use crate::plan::workload::{RELEASE, REPLICAS, Workload, is_managed, service_type};
use api::well_known::BUILT_IN_GATEWAY;
use client::Api;
use gateway::config::HOST_PORTS_FILE;
use k8s_openapi::ByteString;
use k8s_openapi::api::{
    apps::v1::Deployment,
    core::v1::{Secret, Service},
};
use kube::{
    ResourceExt,
    api::{ApiResource, DeleteParams, DynamicObject, ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const FIELD_MANAGER: &str = "trireme-gateway-controller";
/// Annotation with the hash of the applied fields. It shows that a field has to be removed.
const HASH: &str = "trireme.io/applied-hash";

pub struct Writer<'a> {
    pub client: &'a kube::Client,
    pub watches: &'a Watches,
}

impl Writer<'_> {
    /// Returns whether the table is stored: one without ports gets no new Secret.
    pub async fn write_table(&self, workload: &Workload, files: &Files) -> Result<bool, String> {
        let (Workload { namespace, name, .. }, secrets) = (workload, self.watches.secrets.as_ref());
        let stored = secrets.and_then(|secrets| secrets.get(namespace, name));
        if workload.ports.is_empty() && stored.is_none() {
            return Ok(false);
        }
        let mut metadata = workload.secret_metadata();
        for (name, data) in &files.parts {
            let written = put(self.client, &metadata, name, data.clone(), true).await?;
            secrets.into_iter().zip(written).for_each(|(cache, secret)| cache.record_write(secret));
        }
        metadata.name = Some(name.clone());
        metadata.annotations = Some([(FORMAT.0.into(), FORMAT.1.into())].into());
        let mut data = Data::from([(ROUTES_KEY.into(), ByteString(files.routes.clone()))]);
        if !files.host_ports.is_empty() {
            data.insert(HOST_PORTS_FILE.into(), ByteString(json!(files.host_ports).to_string().into_bytes()));
        }
        let secret = json!(Secret { metadata, data: Some(data), ..Secret::default() });
        self.apply(workload, ApiResource::erase::<Secret>(&()), secret, json!(stored)).await.map(|()| true)
    }

    /// Writes the Service and the Deployment.
    pub async fn write_others(&self, workload: &Workload, has_parts: bool) -> Result<(), String> {
        let Workload { namespace, name, .. } = workload;
        if workload.ports.is_empty() {
            return Ok(());
        }
        let service = self.watches.shared.services.get(namespace, name);
        let wanted = workload.service(service.as_deref().and_then(service_type));
        self.apply(workload, ApiResource::erase::<Service>(&()), wanted, json!(service)).await?;
        let old = self.watches.shared.deployments.get(namespace, name);
        let spec = old.as_ref().and_then(|deployment| deployment.spec.as_ref());
        let old_release =
            spec.and_then(|spec| spec.template.metadata.as_ref()?.annotations.as_ref()?.get(RELEASE));
        let release = self.watches.common_release().or_else(|| old_release.cloned()).unwrap_or_default();
        let deployment =
            workload.deployment(spec.and_then(|spec| spec.replicas).unwrap_or(REPLICAS), &release, has_parts);
        self.apply(workload, ApiResource::erase::<Deployment>(&()), deployment, json!(old)).await
    }

    /// Applies `wanted`, unless the cached object has its fields.
    async fn apply(
        &self,
        workload: &Workload,
        resource: ApiResource,
        mut wanted: Value,
        cached: Value,
    ) -> Result<(), String> {
        let Workload { namespace, name, .. } = workload;
        let replicas = wanted.pointer_mut("/spec/replicas").map(Value::take);
        wanted["metadata"]["annotations"][HASH] =
            hex::encode(&Sha256::digest(wanted.to_string())[..8]).into();
        if let Some(replicas) = replicas {
            wanted["spec"]["replicas"] = replicas;
        }
        keep_resources(&cached, &mut wanted);
        if contains(&cached, &wanted) {
            return Ok(());
        }
        let failed = |why: String| format!("Cannot write {} {namespace}/{name}: {why}", resource.kind);
        let api = Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, &resource);
        if let Some(stored) = api.get_opt(name).await.map_err(|error| failed(message(&error)))? {
            if !is_managed(&stored.metadata) {
                return Err(failed(
                    "it exists and belongs to someone else. Delete it, or use another name".into(),
                ));
            }
            // The cache may lack a recent scaling.
            if let Some(replicas) = wanted.pointer_mut("/spec/replicas") {
                replicas.clone_from(&stored.data["spec"]["replicas"]);
            }
            keep_resources(&stored.data, &mut wanted);
            // A user's change of the type must not be reverted. The event of a change starts another pass.
            if resource.kind == "Service" {
                wanted["metadata"]["resourceVersion"] = cached["metadata"]["resourceVersion"].clone();
                if wanted["metadata"]["resourceVersion"] != json!(stored.metadata.resource_version) {
                    return Ok(());
                }
            }
        }
        match api.patch(name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(wanted)).await {
            Err(kube::Error::Api(status)) if status.code == 409 && resource.kind == "Service" => Ok(()),
            applied => applied.map(drop).map_err(|error| failed(message(&error))),
        }
    }

    pub async fn remove(
        &self,
        Removal { namespace, name, with_service }: &Removal,
    ) -> Result<(), kube::Error> {
        let secrets = Api::<Secret>::namespaced(self.client.clone(), namespace);
        for secret in secrets
            .list_metadata(&ListParams::default().labels(&format!("{BUILT_IN_GATEWAY}={name}")))
            .await?
        {
            if is_managed(&secret.metadata) {
                secrets.delete(&secret.name_any(), &DeleteParams::background()).await?;
            }
        }
        let service = with_service.then(|| ApiResource::erase::<Service>(&()));
        // The Deployment comes last: plans ask for the removal while it exists.
        for resource in service.into_iter().chain([ApiResource::erase::<Deployment>(&())]) {
            let api = Api::<DynamicObject>::namespaced_with(self.client.clone(), namespace, &resource);
            if api.get_opt(name).await?.is_some_and(|stored| is_managed(&stored.metadata)) {
                api.delete(name, &DeleteParams::background()).await?;
            }
        }
        Ok(())
    }
}

/// Replaces the default requests of a proxy if it has requests or limits already: users may change them.
fn keep_resources(stored: &Value, wanted: &mut Value) {
    const CONTAINERS: &str = "/spec/template/spec/containers";
    let Some(proxy) = wanted.pointer_mut(CONTAINERS).and_then(|all| all.get_mut(0)) else { return };
    let mut containers = stored.pointer(CONTAINERS).and_then(Value::as_array).into_iter().flatten();
    let resources = containers.find(|other| other["name"] == proxy["name"]).map(|other| &other["resources"]);
    match resources {
        Some(own) if own["requests"].is_object() => proxy["resources"] = json!({"requests": own["requests"]}),
        Some(own) if own["limits"].is_object() => proxy["resources"] = json!({}),
        _ => {}
    }
}

/// Returns whether `stored` has all fields and list items of `wanted`.
fn contains(stored: &Value, wanted: &Value) -> bool {
    match wanted {
        Value::Object(fields) => fields.iter().all(|(name, value)| contains(&stored[name], value)),
        Value::Array(items) => items
            .iter()
            .all(|item| stored.as_array().into_iter().flatten().any(|stored| contains(stored, item))),
        Value::String(text) if text.is_empty() => stored.is_null() || stored == wanted,
        _ => stored == wanted,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_annotation_or_else_the_stored_service_has_the_type() {
        for (annotation, stored, expected) in [
            (None, None, json!(["LoadBalancer", "Local"])),
            (None, Some("ClusterIP"), json!(["ClusterIP", null])),
            (None, Some("ExternalName"), json!(["LoadBalancer", "Local"])),
            (Some("NodePort"), Some("ClusterIP"), json!(["NodePort", "Local"])),
        ] {
            let mut workload = Workload::new("ns", "proxy".into(), Default::default(), Default::default());
            let key = api::annotations::SERVICE_TYPE;
            workload.annotations.extend(annotation.map(|name| (key.to_owned(), name.to_owned())));
            let spec = &workload.service(stored)["spec"];
            assert_eq!(json!([spec["type"], spec["externalTrafficPolicy"]]), expected);
        }
    }

    #[test]
    fn proxies_have_requests_unless_users_have_set_resources() {
        let workload = Workload::new("ns", "proxy".into(), Default::default(), Default::default());
        let own = json!({"requests": {"cpu": "2"}});
        let default = json!({"requests": {"cpu": "100m", "memory": "64Mi"}});
        for (resources, expected) in
            [(json!({}), default), (own.clone(), own), (json!({"limits": {"cpu": "50m"}}), json!({}))]
        {
            let containers = json!([{"name": "sidecar"}, {"name": "proxy", "resources": resources}]);
            let mut wanted = workload.deployment(REPLICAS, "", false);
            keep_resources(&json!({"spec": {"template": {"spec": {"containers": containers}}}}), &mut wanted);
            assert_eq!(wanted["spec"]["template"]["spec"]["containers"][0]["resources"], expected);
        }
    }
}
