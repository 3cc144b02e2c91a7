"""Argo CD beside Trireme's rolls, undo and delete protection. run.sh starts this with a cluster.

Argo CD's programs run as processes, with prune and self-heal on. They track objects by label, which is the setting that prunes most.
"""

import json
import os
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

WORK = Path(tempfile.gettempdir())
REPOSITORY = WORK / "repository"
TIMEOUT_SECONDS = 180
PROTECTED = {"trireme.io/delete-protection": "true"}
KEPT = PROTECTED | {"argocd.argoproj.io/sync-options": "Delete=false,Prune=false"}


def run(*command, text=None):
    return subprocess.run(command, input=text, text=True, check=True, stdout=subprocess.PIPE).stdout


def get(name, namespace="shop"):
    return json.loads(run("kubectl", "get", name, "--namespace", namespace, "--ignore-not-found", "--output=json") or "{}")


def apply(item):
    run("kubectl", "apply", "--namespace=argocd", "--filename=-", text=json.dumps(item))


def until(fact, is_true):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_true():
        assert time.monotonic() < deadline, f"timed out: {fact}\n{json.dumps(application_status(), indent=1)}"
        time.sleep(0.5)
    print("ok:", fact, flush=True)


def manifest(version, kind, name, annotations=None, **fields):
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "annotations": annotations or {}}, **fields}


def definition(kind):
    """The package lacks Argo CD's own definitions. These accept any object."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1alpha1", "served": True, "storage": True, "schema": schema}
    spec = {"group": "argoproj.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    return manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"{plural}.argoproj.io", spec=spec)


def start_argocd(processes):
    for namespace in ["argocd", "shop"]:
        run("kubectl", "create", "namespace", namespace)
    for kind in ["Application", "AppProject"]:
        apply(definition(kind))
    run("kubectl", "wait", "--for=condition=Established", "crd", "--all")
    settings = manifest("v1", "ConfigMap", "argocd-cm", data={"application.resourceTrackingMethod": "label"})
    secret = manifest("v1", "Secret", "argocd-secret", stringData={"server.secretkey": "test"})
    for item in [settings, secret]:
        item["metadata"]["labels"] = {"app.kubernetes.io/part-of": "argocd"}
        apply(item)
    anywhere = {"sourceRepos": ["*"], "destinations": [{"server": "*", "namespace": "*"}]}
    apply(manifest("argoproj.io/v1alpha1", "AppProject", "default", spec=anywhere))
    environment = os.environ | {"ARGOCD_FAKE_IN_CLUSTER": "true", "ARGOCD_GPG_ENABLED": "false", "ARGOCD_LOG_LEVEL": "error", "HOME": str(WORK)}
    common = ["argocd", "--redis=127.0.0.1:6379", "--loglevel=error"]
    controller = ["--namespace=argocd", "--repo-server=127.0.0.1:8081", "--self-heal-timeout-seconds=1"]
    for name, command in [
        ("redis", ["redis-server", "--save", "", "--loglevel", "warning"]),
        ("argocd-repo-server", common),
        ("argocd-application-controller", common + controller),
    ]:
        process = processes.enter_context(subprocess.Popen(command, cwd=WORK, env=environment | {"ARGOCD_BINARY_NAME": name}))
        processes.callback(process.kill)


def application_status():
    return get("application/shop", "argocd").get("status", {})


def push(objects):
    """Makes the objects the content of the repository, and waits until Argo CD has seen the commit."""
    (REPOSITORY / "shop.yaml").write_text("\n---\n".join(map(json.dumps, objects.values())))
    git = ["git", "-C", REPOSITORY, "-c", "user.name=test", "-c", "user.email=test@example.com"]
    run(*git, "add", ".")
    run(*git, "commit", "--quiet", "--message=Change the shop")
    commit = run(*git, "rev-parse", "HEAD").strip()
    spec = {
        "project": "default",
        "source": {"repoURL": REPOSITORY.as_uri(), "path": ".", "targetRevision": commit},
        "destination": {"server": "https://kubernetes.default.svc", "namespace": "shop"},
        "syncPolicy": {"automated": {"prune": True, "selfHeal": True}, "retry": {"limit": 0}},
    }
    application = manifest("argoproj.io/v1alpha1", "Application", "shop", spec=spec)
    application["metadata"]["finalizers"] = ["resources-finalizer.argocd.argoproj.io"]
    apply(application)
    until("Argo CD has the commit", lambda: application_status().get("sync", {}).get("revision") == commit)


def is_settled():
    status = application_status()
    return (status["sync"]["status"], status["health"]["status"]) == ("Synced", "Healthy")


def shop():
    """Returns an application that uses the features in which Trireme writes to objects, or adds its own."""
    labels = {"app": "web"}
    container = {
        "name": "web",
        "image": "trireme/hello",
        "envFrom": [{"secretRef": {"name": "password"}}],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        # Self-heal must get its chance during a roll.
        "readinessProbe": {"tcpSocket": {"port": 8080}, "initialDelaySeconds": 5, "periodSeconds": 1},
    }
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    pod = {"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}
    # An apply reads the empty annotations, which charts render, as "delete all".
    template = {"metadata": {"labels": labels, "annotations": None}, "spec": pod}
    deployment = {"replicas": 3, "selector": {"matchLabels": labels}, "template": template}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    ingress = {"defaultBackend": {"service": {"name": "web", "port": {"number": 8080}}}}
    return {
        "password": manifest("v1", "Secret", "password", KEPT, stringData={"PASSWORD": "first"}),
        "data": manifest("v1", "PersistentVolumeClaim", "data", KEPT, spec=claim),
        "deployment": manifest("apps/v1", "Deployment", "web", {"trireme.io/roll-on-change": "true"}, spec=deployment),
        "service": manifest("v1", "Service", "web", spec={"selector": labels, "ports": [{"port": 8080}]}),
        "ingress": manifest("networking.k8s.io/v1", "Ingress", "web", spec=ingress),
        "settings": manifest("v1", "ConfigMap", "settings", data={"color": "red"}),
        "guarded": manifest("v1", "ConfigMap", "guarded", PROTECTED),
        "obsolete": manifest("v1", "ConfigMap", "obsolete"),
    }


def a_roll_replaces_each_pod_once(objects):
    def pods():
        return {pod["metadata"]["name"] for pod in get("pods")["items"]}

    before = pods()
    objects["password"]["stringData"]["PASSWORD"] = "second"
    push(objects)
    until("no pod from before the roll is left", lambda: not before & pods() and is_settled())
    passwords = [run("kubectl", "--namespace=shop", "exec", pod, "--", "sh", "-c", "echo $PASSWORD") for pod in pods()]
    assert passwords == ["second\n"] * 3, passwords
    revision = get("deployment/web")["metadata"]["annotations"]["deployment.kubernetes.io/revision"]
    assert revision == "2", revision


def a_restored_copy_is_not_pruned(objects):
    objects["settings"]["data"]["color"] = "blue"
    push(objects)
    until("the change is applied", lambda: get("configmap/settings")["data"]["color"] == "blue")
    run(os.environ["TRIREME"], "undo", "--namespace=shop", "configmap/settings", "--as=settings-old", "--yes")
    del objects["obsolete"]
    push(objects)
    until("Argo CD has pruned another object", lambda: not get("configmap/obsolete") and is_settled())
    assert get("configmap/settings-old")["data"] == {"color": "red"}


def a_protected_object_is_not_pruned(objects):
    del objects["guarded"]
    push(objects)
    until("Argo CD shows the refusal", lambda: "delete-protection" in json.dumps(application_status().get("operationState")))
    run("kubectl", "--namespace=shop", "annotate", "configmap/guarded", "trireme.io/delete-protection-")
    objects["settings"]["data"]["color"] = "green"
    push(objects)
    until("it is pruned without its protection", lambda: not get("configmap/guarded") and is_settled())


def data_and_password_outlive_the_application():
    run("kubectl", "--namespace=argocd", "delete", "application/shop", f"--timeout={TIMEOUT_SECONDS}s")
    assert not get("deployment/web")
    for name in ["pvc/data", "secret/password", "configmap/settings-old"]:
        assert "deletionTimestamp" not in get(name)["metadata"], name
    print("ok: the data outlives the application")


def main():
    run("git", "init", "--quiet", REPOSITORY)
    with ExitStack() as processes:
        start_argocd(processes)
        objects = shop()
        push(objects)
        until("the application runs", is_settled)
        tracked = application_status()["resources"]
        assert len(tracked) == len(objects), f"Argo CD takes objects of Trireme for its own: {tracked}"
        a_roll_replaces_each_pod_once(objects)
        a_restored_copy_is_not_pruned(objects)
        a_protected_object_is_not_pruned(objects)
        data_and_password_outlive_the_application()


if __name__ == "__main__":
    main()
