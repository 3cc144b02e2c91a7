use super::*;

/// A plugin that runs a shell script. No API server is contacted.
fn providers(dir: &Path, script: &str) -> Providers {
    let program = dir.join("plugin");
    if !program.exists() {
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
    }
    let config = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [{
        "name": "plugin", "matchImages": ["*.example"], "defaultCacheDuration": "1h",
        "apiVersion": "credentialprovider.kubelet.k8s.io/v1", "args": ["-c", script, "plugin", "get"],
        "env": [{"name": "MINE", "value": "yes"}]}]});
    let config = config.to_string();
    std::fs::write(dir.join("config.yaml"), config).unwrap();
    let unreachable = tower::service_fn(|_: http::Request<kube::client::Body>| async {
        Err::<http::Response<kube::client::Body>, _>(tower::BoxError::from("unreachable"))
    });
    Providers::open(&dir.join("config.yaml"), dir, client::in_process(unreachable)).unwrap()
}

fn response(more: &str) -> String {
    format!(
        r#"echo '{{"apiVersion":"credentialprovider.kubelet.k8s.io/v1","kind":"CredentialProviderResponse",{more}"auth":{{"*.example":{{"username":"u","password":"p"}}}}}}'"#
    )
}

#[tokio::test]
async fn credentials_of_plugins_are_cached() {
    let dir = tempfile::tempdir().unwrap();
    let requests = dir.path().join("requests");
    let log = format!("echo \"$MINE $1 $(cat)\" >> {}", requests.display());
    for (more, expected) in [
        (r#""cacheKeyType":"Registry","#, 2),
        (r#""cacheKeyType":"Global","#, 1),
        (r#""cacheKeyType":"Image","#, 3),
        (r#""cacheKeyType":"Global","cacheDuration":"0s","#, 4),
    ] {
        let script = format!("{log}\n{}", response(more));
        let providers = providers(dir.path(), &script);
        let pod = Pod::default();
        for image in ["a.example/x", "a.example/y", "b.example/x", "a.example/x", "other.org/x"] {
            let found = providers.credentials(&pod, image).await;
            assert_eq!(found.len(), usize::from(!image.starts_with("other")), "{image}");
            assert!(found.iter().all(|c| c.auth.username == "u" && c.source == Source::Node));
        }
        let received = std::fs::read_to_string(&requests).unwrap();
        assert_eq!(received.lines().count(), expected, "{more} {received}");
        let first = received.lines().next().unwrap().strip_prefix("yes get ").unwrap();
        let first: serde_json::Value = serde_json::from_str(first).unwrap();
        assert_eq!(
            first,
            json!({"apiVersion": "credentialprovider.kubelet.k8s.io/v1", "kind": "CredentialProviderRequest",
                "image": "a.example/x"})
        );
        std::fs::remove_file(&requests).unwrap();
    }
}

#[tokio::test]
async fn plugin_errors_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let good = response(r#""cacheKeyType":"Image","#);
    for (script, expected) in [
        ("echo no luck >&2; exit 3".to_owned(), "no luck"),
        (
            format!("{}; echo gave secret to u >&2; exit 3", good.replace(r#""p""#, r#""secret""#)),
            "gave *** to u",
        ),
        ("echo secret".to_owned(), "invalid response"),
        (good.replace("k8s.io/v1", "k8s.io/v1beta1"), "apiVersion"),
        (response(r#""cacheKeyType":"Sometimes","#), "invalid response"),
        (response(r#""cacheKeyType":"Image","cacheDuration":"long","#), "cacheDuration"),
    ] {
        let providers = providers(dir.path(), &script);
        let error = providers.plugins[0]
            .credentials(&providers.client, &Pod::default(), "a.example/x")
            .await
            .unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}
