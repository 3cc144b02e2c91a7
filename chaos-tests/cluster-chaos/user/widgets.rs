//! Changes the storage version of a custom resource under writes, and reads its objects in both versions.

use anyhow::Result;
use faults::api::text;
use faults::{Api, StopRequest};
use serde_json::{Value, json};

use super::{Observation, User, except};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const NAME: &str = "widgets.chaos.example";
const GROUP: &str = "chaos.example";
const VERSIONS: [&str; 2] = ["v1", "v2"];
/// Number of objects, and of those that a round writes. So a rotation of keys always finds objects of both versions.
const WIDGETS: usize = 12;
const WRITES: usize = 4;
/// Seconds in which a new resource is served.
const SERVING_TIMEOUT: f64 = 30.0;

fn collection(version: &str) -> String {
    format!("/apis/{GROUP}/{version}/namespaces/user/widgets")
}

fn versions(storage: &str) -> [Value; 2] {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    VERSIONS.map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema}))
}

pub(super) fn create(api: &Api) -> Result<()> {
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let spec = json!({"group": GROUP, "scope": "Namespaced", "names": names, "versions": versions("v1")});
    api.create(DEFINITIONS, &json!({"metadata": {"name": NAME}, "spec": spec}))?;
    for number in 0..WIDGETS {
        let named = json!({"name": format!("widget-{number}")});
        let widget =
            json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Widget", "metadata": named, "spec": named});
        StopRequest::default()
            .retry(SERVING_TIMEOUT, || except(&[409], api.send("POST", &collection("v1"), &widget)))?;
    }
    Ok(())
}

pub(super) fn change_storage_version(user: &mut User<'_>) -> Result<Observation> {
    // A rotation may have rewritten objects since the last round, and the next change would hide its errors.
    let mut wrong = read_all(user)?;
    let api = &user.api;
    let round = user.number;
    let patch = json!({"spec": {"versions": versions(VERSIONS[(round + 1) % 2])}});
    std::thread::scope(|scope| {
        scope.spawn(|| write_some(api, round));
        user.until("change the storage version", || user.patch(&format!("{DEFINITIONS}/{NAME}"), &patch))
    })?;
    wrong.extend(read_all(user)?);
    Ok(Observation::Converted { wrong })
}

fn write_some(api: &Api, round: usize) {
    for number in round * WRITES..(round + 1) * WRITES {
        let path = format!("{}/widget-{}", collection(VERSIONS[number % 2]), number % WIDGETS);
        // Faults make requests fail.
        drop(api.send("PATCH", &path, &json!({"spec": {"round": round}})));
    }
}

/// Lists the objects in each version, and describes what is wrong.
fn read_all(user: &User<'_>) -> Result<Vec<String>> {
    let mut wrong = Vec::new();
    for version in VERSIONS {
        let widgets = user.until("list the widgets", || user.api.list(&collection(version)))?;
        if widgets.len() != WIDGETS {
            wrong.push(format!("a list of {version} has {} of {WIDGETS} widgets", widgets.len()));
        }
        let expected = format!("{GROUP}/{version}");
        for widget in widgets {
            if text(&widget, "/apiVersion") != expected
                || widget["spec"]["name"] != widget["metadata"]["name"]
            {
                wrong.push(format!("a list of {version} has {widget}"));
            }
        }
    }
    Ok(wrong)
}
