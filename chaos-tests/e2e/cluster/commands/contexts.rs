//! The namespace of the kubeconfig's context applies to every command that takes one.

use serde_json::{Value, json};

use crate::cluster::support::local::{Cluster, program, text};

const NOTE: &str = "Showing only the namespace of-context";

pub fn select_the_namespace(cluster: &Cluster) {
    // The first file has only contexts. Their cluster and user are in the second.
    let own: Value = serde_json::from_str(&cluster.k("config view --minify -o json")).unwrap();
    let contexts = [("narrow", "of-context"), ("hello", "hello"), ("wide", "")].map(|(name, namespace)| {
        let mut context = own["contexts"][0]["context"].clone();
        context["namespace"] = namespace.into();
        json!({"name": name, "context": context})
    });
    let first = cluster.scratch("contexts.kubeconfig");
    std::fs::write(&first, json!({"current-context": "narrow", "contexts": contexts}).to_string()).unwrap();
    let files = std::env::join_paths([first, cluster.kubeconfig()]).unwrap();
    let run = |line: &str| text(&program().args(line.split(' ')).env("KUBECONFIG", &files).output().unwrap());

    cluster.k("create namespace of-context");
    for space in ["default", "of-context"] {
        cluster.k(&format!("-n {space} create configmap twin --from-literal=a=in-{space}"));
        cluster.k(&format!(r#"-n {space} patch configmap twin -p '{{"data":{{"a":"changed"}}}}'"#));
        cluster.k(&format!("-n {space} create configmap gone-{space}"));
        cluster.k(&format!("-n {space} delete configmap gone-{space}"));
    }
    cluster.k("-n default create ingress twin --class=absent --rule=twin.example/=web:80");
    for (line, present, absent) in [
        ("why pod/absent", "in the namespace of-context", NOTE),
        ("why pod/absent -n box", "in the namespace box", NOTE),
        ("why pod/absent --context hello", "in the namespace hello", NOTE),
        ("why pod/absent --context wide", "in the namespace default", NOTE),
        ("history configmap/twin", "in-of-context", "in-default"),
        ("history", "gone-of-context", "gone-default"),
        ("history", "Add -A for deleted namespaces", "gone-default"),
        ("history -n of-context", "gone-of-context", NOTE),
        ("history -A", "gone-default", NOTE),
        ("history --context wide", "gone-default", NOTE),
        ("logs", NOTE, "Z "),
        ("logs -A --limit 1", "Z ", NOTE),
        ("check ingress", NOTE, "twin"),
        ("check ingress -A", "twin", NOTE),
    ] {
        let shown = run(line);
        assert!(shown.contains(present) && !shown.contains(absent), "{line}: {shown}");
    }
    let shown = run("undo configmap/twin --yes");
    for (space, expected) in [("default", "changed"), ("of-context", "in-of-context")] {
        assert_eq!(cluster.field(&format!("-n {space} configmap/twin"), ".data.a"), expected, "{shown}");
    }
    cluster.k("-n default delete configmap/twin ingress/twin");
    cluster.k("delete namespace of-context --wait=false");
}
