//! Tests of the agent's CSI client against a driver that behaves like csi-driver-host-path.

mod host_path;

use fake_api::FakeApi;
use http::Method;
use serde_json::json;
use test_support::wait;

use super::node_service::{Driver, capabilities};
use super::*;
use host_path::{HostPath, NAME, Silence};

/// A node with the driver. Its agent can be restarted.
struct TestNode {
    dir: tempfile::TempDir,
    api: FakeApi,
    driver: HostPath,
    node: watch::Sender<Option<Arc<Node>>>,
}

impl TestNode {
    /// `rules`: spec of the driver's CSIDriver object.
    fn new(rules: Value) -> TestNode {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        for dir in [layout.registry(), layout.pods(), dir.path().join("memory")] {
            fs::create_dir_all(dir).unwrap();
        }
        let api = FakeApi::default();
        let driver = HostPath::default();
        api.put(
            &format!("/apis/storage.k8s.io/v1/csidrivers/{NAME}"),
            json!({"metadata": {"name": NAME}, "spec": rules}),
        );
        api.put("/api/v1/nodes/n1", json!({"metadata": {"name": "n1", "uid": "n"}}));
        driver.listen(&layout.registry().join("d.sock"));
        TestNode { dir, api, driver, node: watch::Sender::new(None) }
    }

    /// Returns method and path of the agent's writes, except those of Events.
    fn writes(&self) -> Vec<String> {
        let mut requests = self.api.requests();
        requests.retain(|request| request.method != Method::GET && !request.path.contains("/events"));
        requests.iter().map(|request| format!("{} {}", request.method, request.path)).collect()
    }

    fn layout(&self) -> Layout {
        Layout::new(self.dir.path())
    }

    /// A new agent: it has only the registered driver and the journal.
    async fn agent(&self) -> Csi {
        let client = self.api.client();
        let recorder = Recorder::new(client.clone(), "kubelet", "n1");
        let csi = Csi::new(&self.layout(), &client, &recorder, "n1", self.node.subscribe());
        let socket = self.layout().registry().join("d.sock");
        let can = capabilities(&socket).await.unwrap();
        csi.drivers.put(NAME, Driver { socket, can });
        self.driver.since();
        csi
    }
}

fn pod(uid: &str) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": uid},
        "spec": {"serviceAccountName": "sa", "containers": [], "volumes": [{"name": "own", "csi": {"driver": NAME}}]}}))
    .unwrap()
}

fn persistent(is_block: bool) -> CsiMount {
    let source = serde_json::from_value(json!({"driver": NAME, "volumeHandle": "h"})).unwrap();
    let access_modes = vec!["ReadWriteOnce".to_owned()];
    let volume = CsiVolume { name: "pv".into(), source, access_modes, is_block, ..CsiVolume::default() };
    CsiMount { name: "data".into(), volume, read_only: false, is_ephemeral: false }
}

#[tokio::test]
async fn drivers_register_with_their_sockets() {
    let test = TestNode::new(json!({}));
    let client = test.api.client();
    let recorder = Recorder::new(client.clone(), "kubelet", "n1");
    let csi = Arc::new(Csi::new(&test.layout(), &client, &recorder, "n1", test.node.subscribe()));
    let missing = csi.mount(&pod("a"), &persistent(false), &mut Tokens::default()).await.unwrap_err();
    assert!(matches!(missing, CsiError::NoDriver(_)), "{missing}");
    let running = csi.clone();
    tokio::spawn(crate::common::plugin_registry::run(test.layout().registry(), vec![running.registration()]));
    let registrations = || {
        let state = test.driver.state.lock();
        state.calls.iter().filter(|call| call.starts_with("NotifyRegistrationStatus")).count()
    };
    until("the driver is registered", || registrations() == 1).await;
    let expected = ["PATCH /api/v1/nodes/n1", "POST /apis/storage.k8s.io/v1/csinodes"];
    assert_eq!(test.writes(), expected);
    assert!(csi.drivers.get(NAME).is_some_and(|driver| driver.can.stage && driver.can.expand));

    let fresh = test.dir.path().join("fresh.sock");
    let socket = test.layout().registry().join("d.sock");
    test.driver.listen(&fresh);
    fs::rename(&fresh, &socket).unwrap();
    until("it started anew and is registered again", || registrations() == 2).await;
    fs::remove_file(&socket).unwrap();
    let ids = || test.api.get("/api/v1/nodes/n1").unwrap()["metadata"]["annotations"].clone();
    until("the cluster forgets a driver that is gone", || ids().is_null()).await;
    assert_eq!(test.api.get("/apis/storage.k8s.io/v1/csinodes/n1").unwrap()["spec"]["drivers"], Value::Null);
    assert!(csi.drivers.get(NAME).is_some(), "its volumes are still to be unmounted");
}

async fn until(what: &str, is_so: impl Fn() -> bool) {
    wait::until_async(what, async || is_so()).await;
}

#[tokio::test]
async fn a_volume_is_staged_for_the_first_pod_and_unstaged_after_the_last() {
    let test = TestNode::new(json!({"attachRequired": false, "podInfoOnMount": true,
        "volumeLifecycleModes": ["Persistent", "Ephemeral"]}));
    let csi = test.agent().await;
    let tokens = &mut Tokens::default();
    let target = csi.mount(&pod("a"), &persistent(false), tokens).await.unwrap();
    assert_eq!(target, test.layout().csi("a").join("pv/mount"));
    csi.mount(&pod("b"), &persistent(false), tokens).await.unwrap();
    let both = ["NodeStageVolume h", "NodePublishVolume h"];
    assert_eq!(test.driver.since(), [both, both].concat());
    let usage = csi.usage("a").await["data"];
    assert_eq!((usage.bytes, usage.inodes, usage.abnormal), ([6, 10, 4], [12, 20, 8], Some(false)));
    test.driver.since();
    let busy = test.layout().remove_pod("a").unwrap_err();
    assert!(target.exists() && busy.to_string().contains("by its CSI driver"), "{busy}");
    csi.unmount_all("a").await.unwrap();
    test.layout().remove_pod("a").unwrap();
    assert_eq!(test.driver.since(), ["NodeUnpublishVolume h"], "the other pod still has it");
    let csi = test.agent().await;
    csi.unmount_all("b").await.unwrap();
    assert_eq!(test.driver.since(), ["NodeUnpublishVolume h", "NodeUnstageVolume h"]);
    csi.unmount_all("b").await.unwrap();
    assert!(test.driver.since().is_empty());

    let a = pod("a");
    let own = inline(&a, &a.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0]).unwrap();
    csi.mount(&a, &own, tokens).await.unwrap();
    let id = &own.volume.source.volume_handle;
    assert_eq!(test.driver.since(), [format!("NodePublishVolume {id}")], "it is not staged");
    assert_eq!(test.driver.state.lock().context["csi.storage.k8s.io/pod.name"], "p");
}

#[tokio::test]
async fn operations_interrupted_by_a_crash_are_undone() {
    for (call, works) in
        [(1, false), (1, true), (2, false), (2, true), (3, false), (3, true), (4, false), (4, true)]
    {
        for again in [false, true] {
            let test = TestNode::new(json!({"attachRequired": false}));
            let csi = test.agent().await;
            test.driver.state.lock().silence = Some(Silence { call, works });
            let life = async {
                csi.mount(&pod("a"), &persistent(false), &mut Tokens::default()).await.unwrap();
                csi.unmount_all("a").await.unwrap();
            };
            tokio::select! {
                () = life => panic!("there are four calls"),
                () = test.driver.silent.notified() => {}
            }
            test.driver.state.lock().silence = None;
            let csi = test.agent().await;
            if again {
                csi.mount(&pod("a"), &persistent(false), &mut Tokens::default()).await.unwrap();
            }
            csi.unmount_all("a").await.unwrap();
            let state = test.driver.state.lock();
            assert!(state.staged.is_empty() && state.published.is_empty(), "{call} {works} {again}");
            assert_eq!(journal::all(&test.layout()).unwrap(), []);
        }
    }
}

#[tokio::test]
async fn volumes_are_mounted_after_they_are_reported_in_use_and_attached() {
    let test = TestNode::new(json!({"attachRequired": true}));
    let csi = test.agent().await;
    let id = driver_volume(NAME, "h");
    let attachment =
        format!("/apis/storage.k8s.io/v1/volumeattachments/{}", attachment_name(NAME, "h", "n1"));
    let attached = |leaving: bool| {
        let mut metadata = json!({});
        if leaving {
            metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        json!({"metadata": metadata, "spec": {"attacher": NAME, "nodeName": "n1", "source": {}},
            "status": {"attached": true, "attachmentMetadata": {"device": "/dev/x"}}})
    };
    test.api.put(&attachment, attached(true));
    let node = json!({"status": {"volumesAttached": [{"name": id, "devicePath": ""}]}});
    let node: Node = serde_json::from_value(node).unwrap();
    // The volume counts as attached only after the cluster was informed that it is in use.
    test.node.send_replace(Some(Arc::new(node)));
    let pod = pod("a");
    let mount = persistent(false);
    let mut tokens = Tokens::default();
    let mut in_use = csi.in_use.subscribe();
    {
        let mut mounting = std::pin::pin!(csi.mount(&pod, &mount, &mut tokens));
        tokio::select! {
            _ = &mut mounting => panic!("the volume was not reported yet"),
            list = in_use.wait_for(|list| list.names.as_deref() == Some(std::slice::from_ref(&id))) => drop(list),
        }
        assert!(test.driver.since().is_empty());
        csi.in_use.set_reported(in_use.borrow().version);
        let refused = mounting.await.unwrap_err();
        assert!(matches!(refused, CsiError::NotAttached(_)), "it is being detached: {refused}");
    }
    test.api.put(&attachment, attached(false));
    csi.mount(&pod, &mount, &mut tokens).await.unwrap();
    assert_eq!(test.driver.since(), ["NodeStageVolume h", "NodePublishVolume h"]);
    csi.unmount_all("a").await.unwrap();
    assert_eq!(csi.in_use.current().names, Some(Vec::new()));
}

#[tokio::test]
async fn block_volumes_are_published_as_devices() {
    let test = TestNode::new(json!({"attachRequired": false}));
    let csi = test.agent().await;
    let target = csi.mount(&pod("a"), &persistent(true), &mut Tokens::default()).await.unwrap();
    assert!(target.ends_with("plugins/kubernetes.io/csi/volumeDevices/publish/pv/a") && target.is_file());
    let staging = test.driver.state.lock().staged["h"].clone();
    assert!(staging.ends_with("plugins/kubernetes.io/csi/volumeDevices/staging/pv"));
    csi.unmount_all("a").await.unwrap();
    assert!(!target.exists() && !target.parent().unwrap().exists() && !staging.exists());
}

#[tokio::test]
async fn volumes_are_expanded_while_in_use() {
    let test = TestNode::new(json!({"attachRequired": false}));
    let csi = test.agent().await;
    const CLAIM: &str = "/api/v1/namespaces/ns/persistentvolumeclaims/c";
    let mount = |size: &str| {
        let mut mount = persistent(false);
        mount.volume.size = size.into();
        mount.volume.claim = Some(serde_json::from_value(test.api.get(CLAIM).unwrap()).unwrap());
        mount
    };
    test.api.put(
        CLAIM,
        json!({"metadata": {"name": "c", "namespace": "ns", "resourceVersion": "1"},
        "spec": {"accessModes": ["ReadWriteOnce"]}, "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}}}),
    );
    let tokens = &mut Tokens::default();
    csi.mount(&pod("a"), &mount("1Gi"), tokens).await.unwrap();
    csi.maintain(&pod("a"), &mount("1Gi"), tokens).await.unwrap();
    assert_eq!(test.driver.since(), ["NodeStageVolume h", "NodePublishVolume h"]);
    let grown = |size: &str| {
        let mut claim = test.api.get(CLAIM).unwrap();
        claim["status"]["allocatedResources"] = json!({"storage": size});
        claim["status"]["allocatedResourceStatuses"] = json!({"storage": "NodeResizePending"});
        claim["status"]["conditions"] = json!([{"type": "FileSystemResizePending", "status": "True"}]);
        test.api.put(CLAIM, claim);
    };
    grown("2Gi");
    csi.maintain(&pod("a"), &mount("2Gi"), tokens).await.unwrap();
    assert_eq!(test.driver.state.lock().sizes["h"], 2 << 30);
    assert_eq!(
        test.api.get(CLAIM).unwrap()["status"],
        json!({"capacity": {"storage": "2Gi"}, "allocatedResources": {"storage": "2Gi"}, "phase": "Bound"})
    );
    test.driver.since();
    csi.maintain(&pod("a"), &mount("2Gi"), tokens).await.unwrap();
    assert!(test.driver.since().is_empty(), "once is enough");
    grown("9Gi");
    assert!(csi.maintain(&pod("a"), &mount("9Gi"), tokens).await.is_err());
    let status = &test.api.get(CLAIM).unwrap()["status"];
    assert_eq!(status["allocatedResourceStatuses"]["storage"], "NodeResizeInfeasible");
    assert_eq!(status["conditions"][1]["type"], "NodeResizeError");
}

#[tokio::test]
async fn drivers_get_tokens_and_are_called_again_if_they_require_republishing() {
    const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";
    for in_secrets in [false, true] {
        let test = TestNode::new(json!({"attachRequired": false, "requiresRepublish": true,
            "serviceAccountTokenInSecrets": in_secrets, "tokenRequests": [{"audience": ""}, {"audience": "vault"}]}));
        let csi = test.agent().await;
        let tokens = &mut Tokens::default();
        csi.mount(&pod("a"), &persistent(false), tokens).await.unwrap();
        let text = {
            let state = test.driver.state.lock();
            let (has, has_not) =
                if in_secrets { (&state.secrets, &state.context) } else { (&state.context, &state.secrets) };
            assert!(!has_not.contains_key(TOKENS));
            has[TOKENS].clone()
        };
        let given: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&given[""]["token"], &given["vault"]["token"]),
            (&json!("token for the API"), &json!("token for vault"))
        );
        assert_eq!(given["vault"]["expirationTimestamp"], "2100-01-01T00:00:00Z");
        test.driver.since();
        csi.maintain(&pod("a"), &persistent(false), tokens).await.unwrap();
        assert_eq!(test.driver.since(), ["NodePublishVolume h"]);
        assert_eq!(test.writes().len(), 2, "valid tokens are not requested again");
    }
}
