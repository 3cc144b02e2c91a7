//! References from a pod to other objects in its namespace, and from a volume to secrets.

use std::collections::{BTreeSet, HashMap};

use crate::json::Value;
use crate::well_known::MIRROR_ANNOTATION;

/// Names of objects in the pod's namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References<'v> {
    /// Empty if not set.
    pub service_account: &'v str,
    pub secrets: BTreeSet<&'v str>,
    pub config_maps: BTreeSet<&'v str>,
    /// PersistentVolumeClaims, including those of ephemeral volumes.
    pub claims: BTreeSet<String>,
    pub resource_claims: BTreeSet<&'v str>,
}

/// Volume types whose driver needs a secret: (source, field with the reference).
const SECRETS: [(&str, &str); 8] = [
    ("cephfs", "secretRef"),
    ("cinder", "secretRef"),
    ("csi", "nodePublishSecretRef"),
    ("flexVolume", "secretRef"),
    ("iscsi", "secretRef"),
    ("rbd", "secretRef"),
    ("scaleIO", "secretRef"),
    ("storageos", "secretRef"),
];

/// Returns whether this is the mirror of a static pod. It gives its node no access to other objects.
pub fn is_mirror(pod: &Value) -> bool {
    pod["metadata"]["annotations"][MIRROR_ANNOTATION].is_string()
}

/// Returns the references in the pod's spec, and the claims generated for it.
pub fn of(pod: &Value) -> References<'_> {
    let spec = &pod["spec"];
    let name = text(&pod["metadata"]["name"]);
    let mut found =
        References { service_account: text(&spec["serviceAccountName"]), ..References::default() };
    for secret in list(&spec["imagePullSecrets"]) {
        found.secrets.insert(text(&secret["name"]));
    }
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        list(&spec[field]).for_each(|container| of_container(container, &mut found));
    }
    list(&spec["volumes"]).for_each(|volume| of_volume(volume, name, &mut found));
    of_resource_claims(pod, &mut found);
    found.secrets.remove("");
    found.config_maps.remove("");
    found.claims.remove("");
    found.resource_claims.remove("");
    found
}

fn of_container<'v>(container: &'v Value, found: &mut References<'v>) {
    for source in list(&container["envFrom"]) {
        found.secrets.insert(text(&source["secretRef"]["name"]));
        found.config_maps.insert(text(&source["configMapRef"]["name"]));
    }
    for variable in list(&container["env"]) {
        let source = &variable["valueFrom"];
        found.secrets.insert(text(&source["secretKeyRef"]["name"]));
        found.config_maps.insert(text(&source["configMapKeyRef"]["name"]));
    }
}

fn of_volume<'v>(volume: &'v Value, pod: &str, found: &mut References<'v>) {
    found.secrets.insert(text(&volume["secret"]["secretName"]));
    found.secrets.insert(text(&volume["azureFile"]["secretName"]));
    found.config_maps.insert(text(&volume["configMap"]["name"]));
    for (source, field) in SECRETS {
        found.secrets.insert(text(&volume[source][field]["name"]));
    }
    for source in list(&volume["projected"]["sources"]) {
        found.secrets.insert(text(&source["secret"]["name"]));
        found.config_maps.insert(text(&source["configMap"]["name"]));
    }
    found.claims.insert(text(&volume["persistentVolumeClaim"]["claimName"]).to_owned());
    if volume["ephemeral"].is_object() {
        found.claims.insert(ephemeral_claim(pod, text(&volume["name"])));
    }
}

/// Returns the name of the claim generated for an ephemeral volume of a pod.
pub fn ephemeral_claim(pod: &str, volume: &str) -> String {
    format!("{pod}-{volume}")
}

fn of_resource_claims<'v>(pod: &'v Value, found: &mut References<'v>) {
    let made: HashMap<&Value, &Value> =
        list(&pod["status"]["resourceClaimStatuses"]).map(|status| (&status["name"], status)).collect();
    for claim in list(&pod["spec"]["resourceClaims"]) {
        found.resource_claims.insert(text(&claim["resourceClaimName"]));
        if claim["resourceClaimTemplateName"].is_string() {
            let status = made.get(&claim["name"]);
            found.resource_claims.extend(status.map(|status| text(&status["resourceClaimName"])));
        }
    }
    let extended = &pod["status"]["extendedResourceClaimStatus"]["resourceClaimName"];
    found.resource_claims.insert(text(extended));
}

/// Returns namespace and name of each secret that a node needs for a bound persistent volume.
pub fn secrets_of_volume(volume: &Value) -> BTreeSet<(&str, &str)> {
    const FIELDS: [(&str, &str); 9] = [
        ("cephfs", "secretRef"),
        ("cinder", "secretRef"),
        ("flexVolume", "secretRef"),
        ("iscsi", "secretRef"),
        ("rbd", "secretRef"),
        ("scaleIO", "secretRef"),
        ("csi", "nodePublishSecretRef"),
        ("csi", "nodeStageSecretRef"),
        ("csi", "nodeExpandSecretRef"),
    ];
    let spec = &volume["spec"];
    let claim = text(&spec["claimRef"]["namespace"]);
    let mut found = BTreeSet::new();
    for (source, field) in FIELDS {
        let reference = &spec[source][field];
        found.insert((or(text(&reference["namespace"]), claim), text(&reference["name"])));
    }
    let azure = &spec["azureFile"];
    found.insert((or(text(&azure["secretNamespace"]), claim), text(&azure["secretName"])));
    let storageos = &spec["storageos"]["secretRef"];
    found.insert((or(text(&storageos["namespace"]), claim), text(&storageos["name"])));
    found.retain(|(_, name)| !name.is_empty());
    found
}

/// Returns why a mirror pod with such references is rejected.
pub fn forbidden_to_mirrors(pod: &Value) -> Option<&'static str> {
    let found = of(pod);
    let sources = list(&pod["spec"]["volumes"]).flat_map(|volume| list(&volume["projected"]["sources"]));
    if !found.service_account.is_empty() {
        return Some("a mirror pod may not reference service accounts");
    }
    if !found.secrets.is_empty() {
        return Some("a mirror pod may not reference secrets");
    }
    let token = sources.into_iter().any(|source| source["serviceAccountToken"].is_object());
    token.then_some("a mirror pod may not use ServiceAccountToken volume projections")
}

/// Returns why the pod is rejected if its service account only allows the secrets that it lists. `debugged`: only
/// check the ephemeral containers.
pub fn unlisted_secret(account: &Value, pod: &Value, debugged: bool) -> Option<String> {
    let names = |field: &str| -> BTreeSet<&str> { list(&account[field]).map(|s| text(&s["name"])).collect() };
    let name = text(&account["metadata"]["name"]);
    let mountable = names("secrets");
    let why = |what: String| {
        Some(format!("{what} is not allowed because service account {name} does not reference that secret"))
    };
    let spec = &pod["spec"];
    if debugged {
        return in_containers(spec, "ephemeralContainers", "ephemeral container", &mountable).and_then(why);
    }
    for volume in list(&spec["volumes"]).filter(|volume| volume["secret"].is_object()) {
        let secret = text(&volume["secret"]["secretName"]);
        if !mountable.contains(secret) {
            return why(format!("volume with secret.secretName=\"{secret}\""));
        }
    }
    let found = in_containers(spec, "initContainers", "init container", &mountable)
        .or_else(|| in_containers(spec, "containers", "container", &mountable));
    if found.is_some() {
        return found.and_then(why);
    }
    let pulled = names("imagePullSecrets");
    let mut wanted = list(&spec["imagePullSecrets"]).map(|secret| text(&secret["name"])).enumerate();
    let (index, secret) = wanted.find(|(_, secret)| !pulled.contains(secret))?;
    Some(format!(
        "imagePullSecrets[{index}].name=\"{secret}\" is not allowed because service account {name} does not reference that imagePullSecret"
    ))
}

/// Returns the rejection of the first environment variable in these containers that uses an unlisted secret.
fn in_containers(spec: &Value, field: &str, what: &str, mountable: &BTreeSet<&str>) -> Option<String> {
    for container in list(&spec[field]) {
        let name = text(&container["name"]);
        for variable in list(&container["env"]) {
            let secret = &variable["valueFrom"]["secretKeyRef"];
            if secret.is_object() && !mountable.contains(text(&secret["name"])) {
                let variable = text(&variable["name"]);
                let secret = text(&secret["name"]);
                return Some(format!(
                    "{what} {name} with envVar {variable} referencing secret.secretName=\"{secret}\""
                ));
            }
        }
        for source in list(&container["envFrom"]).filter(|source| source["secretRef"].is_object()) {
            let secret = text(&source["secretRef"]["name"]);
            if !mountable.contains(secret) {
                return Some(format!(
                    "{what} {name} with envFrom referencing secret.secretName=\"{secret}\""
                ));
            }
        }
    }
    None
}

fn or<'v>(given: &'v str, otherwise: &'v str) -> &'v str {
    if given.is_empty() { otherwise } else { given }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::json::json;

    use super::*;

    #[test]
    fn references_of_a_pod() {
        let pod = json!({
            "metadata": {"name": "p"},
            "spec": {
                "serviceAccountName": "sa",
                "imagePullSecrets": [{"name": "s1"}],
                "initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "s2"}}}, {"value": "x"}]}],
                "containers": [{"envFrom": [{"secretRef": {"name": "s3"}}, {"configMapRef": {"name": "c1"}}]}],
                "ephemeralContainers": [{"env": [{"valueFrom": {"configMapKeyRef": {"name": "c2"}}}]}],
                "volumes": [
                    {"secret": {"secretName": "s4"}},
                    {"projected": {"sources": [{"secret": {"name": "s5"}}, {"configMap": {"name": "c3"}}, {"serviceAccountToken": {}}]}},
                    {"csi": {"nodePublishSecretRef": {"name": "s6"}}},
                    {"configMap": {"name": "c4"}},
                    {"persistentVolumeClaim": {"claimName": "v1"}},
                    {"name": "tmp", "ephemeral": {}},
                ],
                "resourceClaims": [{"name": "a", "resourceClaimName": "r1"}, {"name": "b", "resourceClaimTemplateName": "t"}],
            },
            "status": {"resourceClaimStatuses": [{"name": "b", "resourceClaimName": "p-b-x"}]},
        });
        let found = of(&pod);
        assert_eq!(found.service_account, "sa");
        assert_eq!(found.secrets, BTreeSet::from(["s1", "s2", "s3", "s4", "s5", "s6"]));
        assert_eq!(found.config_maps, BTreeSet::from(["c1", "c2", "c3", "c4"]));
        assert_eq!(found.claims, BTreeSet::from(["v1".to_owned(), "p-tmp".to_owned()]));
        assert_eq!(found.resource_claims, BTreeSet::from(["r1", "p-b-x"]));
    }

    #[test]
    fn service_accounts_limit_the_secrets_of_their_pods() {
        let account = json!({"metadata": {"name": "sa"}, "secrets": [{"name": "s"}], "imagePullSecrets": [{"name": "i"}]});
        let end = "is not allowed because service account sa does not reference that secret";
        let env = |name: &str| json!([{"name": "a", "env": [{"name": "E", "valueFrom": {"secretKeyRef": {"name": name}}}]}]);
        let table = [
            (json!({"containers": env("s"), "imagePullSecrets": [{"name": "i"}]}), None),
            (json!({"containers": env("x")}), Some(format!("container a with envVar E referencing secret.secretName=\"x\" {end}"))),
            (json!({"initContainers": env("x")}), Some(format!("init container a with envVar E referencing secret.secretName=\"x\" {end}"))),
            (json!({"volumes": [{"secret": {"secretName": "x"}}]}), Some(format!("volume with secret.secretName=\"x\" {end}"))),
            (json!({"containers": [{"name": "a", "envFrom": [{"secretRef": {"name": "x"}}]}]}), Some(format!("container a with envFrom referencing secret.secretName=\"x\" {end}"))),
            (json!({"imagePullSecrets": [{"name": "s"}]}), Some("imagePullSecrets[0].name=\"s\" is not allowed because service account sa does not reference that imagePullSecret".to_owned())),
        ];
        for (spec, expected) in table {
            assert_eq!(unlisted_secret(&account, &json!({"spec": spec}), false), expected);
        }
        let debugged = json!({"spec": {"ephemeralContainers": env("x"), "containers": env("y")}});
        assert!(unlisted_secret(&account, &debugged, true).unwrap().starts_with("ephemeral container a"));
        let mirror =
            json!({"spec": {"volumes": [{"projected": {"sources": [{"serviceAccountToken": {}}]}}]}});
        assert_eq!(
            forbidden_to_mirrors(&mirror),
            Some("a mirror pod may not use ServiceAccountToken volume projections")
        );
    }

    #[test]
    fn secrets_of_a_volume() {
        let volume = json!({"spec": {
            "claimRef": {"namespace": "shop", "name": "c"},
            "csi": {
                "nodePublishSecretRef": {"namespace": "vault", "name": "a"},
                "controllerPublishSecretRef": {"namespace": "vault", "name": "not for nodes"},
            },
            "azureFile": {"secretName": "b"},
        }});
        assert_eq!(secrets_of_volume(&volume), BTreeSet::from([("vault", "a"), ("shop", "b")]));
    }
}
