"""Everyday tasks in the console. kubectl prepares them and checks their effect."""

import json
import os
import subprocess
import sys

import issuer
from browser import Browser, until

CHROMIUM, KUBECTL, KUBECONFIG, FOLDER, BUSYBOX = sys.argv[1:]
SERVER = "https://10.200.0.11:6443"


def kubectl(line, manifest=None):
    command = [KUBECTL, f"--kubeconfig={KUBECONFIG}", f"--server={SERVER}", f"--cache-dir={FOLDER}/cache", *line.split()]
    return subprocess.check_output(command, input=manifest and json.dumps(manifest), text=True)


def becomes(name, path, expected):
    read = lambda: kubectl(f"get {name} -o jsonpath={{{path}}}")
    until(lambda: read() == expected, lambda: f"{path} of {name} is {read()}, not {expected}")


def go(address, *texts):
    page.evaluate(f"location.hash = '#/{address}'")
    page.sees(*texts)


def confirm(label):
    page.wait("!!document.querySelector('dialog')")
    page.click(label)
    page.wait("!document.querySelector('dialog')")


def sign_in_with_a_kubeconfig():
    page.call("Page.navigate", url=f"{SERVER}/")
    page.fill("[type=password]", "wrong")
    page.press("Enter")
    page.sees("does not accept these credentials")
    page.upload(KUBECONFIG)
    page.sees("Nothing is wrong.", "admin")


def see_what_is_wrong_and_why():
    kubectl(f"-n shop run report --image={BUSYBOX} --overrides={{\"spec\":{{\"nodeSelector\":{{\"disk\":\"ssd\"}}}}}}")
    page.sees("Pod shop/report", "disk=ssd", "FailedScheduling")
    page.review("overview")


def find_a_pod_with_the_keyboard():
    page.press(":", *"po", "Enter")
    page.wait("!document.querySelector('dialog') && document.querySelectorAll('.list a').length > 4")
    page.review("pods")
    page.press("/", *"app=hello")
    page.wait("document.querySelectorAll('.list a').length === 3")
    page.sees("CPU", "Memory", "iB")
    page.press("ArrowDown", "j", "a")
    page.sees("Terminal", "Delete")
    page.review("row")
    confirm("Close")
    page.press("k", "Enter")
    page.sees("Pod in hello", "Containers")
    page.wait("document.querySelectorAll('.chart polyline').length === 4")
    page.wait("document.querySelectorAll('.scale span').length === 9")
    page.review("pod")
    page.click("Terminal")
    page.wait("/[#$] /.test(document.querySelector('.terminal').innerText)")
    assert "not found" not in page.evaluate("document.querySelector('.terminal').innerText")


def search_the_logs_of_a_deleted_pod():
    go("logs", "listening on port")
    page.review("logs")
    page.press("/", *"order of c", "Enter")
    page.wait("document.querySelector('.log').children.length === 1")
    page.sees("shop/cart/c order of cart failed")


def open_a_terminal():
    kubectl(f"-n shop run shell --image={BUSYBOX} --grace-period=0 --command -- sleep 3600")
    becomes("-n shop pod/shell", ".status.phase", "Running")
    go("pods/shop/shell/terminal", "/ #")
    page.press(*"echo $((6 * 7))$HOSTNAME '<b>'; ls /", "Enter")
    page.sees("42shell <b>")
    page.review("terminal")
    kubectl("-n shop delete pod shell --now --wait=false")


def scale_a_deployment():
    go("deployments.apps/hello/hello", "3 of 3 ready")
    page.click("Scale")
    page.fill("dialog input", "2")
    confirm("Scale")
    page.sees("2 of 2 ready")
    kubectl("-n hello rollout status deploy/hello --timeout=90s")


def edit_yaml_with_a_preview():
    page.click("YAML")
    text = page.wait("document.querySelector('textarea').value")
    assert page.evaluate("document.querySelector('.yaml .copy').textContent") == text + "\n"
    page.click("replicas", ".yaml .key")
    page.sees("status.replicas (integer) Total number")
    page.fill("textarea", text.replace("periodSeconds: 1\n", "periodSecond: 2\n"))
    page.click("Preview changes")
    page.sees("unknown field", "periodSecond")
    # A change in the meantime is kept.
    kubectl("-n hello annotate deploy/hello note=meanwhile")
    page.fill("textarea", text.replace("periodSeconds: 1\n", "periodSeconds: 2\n"))
    page.click("Preview changes")
    page.wait(r"/^\+ +periodSeconds: 2$/m.test(document.querySelector('.diff').innerText)")
    page.review("editor")
    becomes("-n hello deploy/hello", "..readinessProbe.periodSeconds", "1")
    page.click("Save")
    page.sees("Saved.")
    becomes("-n hello deploy/hello", "..readinessProbe.periodSeconds", "2")
    becomes("-n hello deploy/hello", ".metadata.annotations.note", "meanwhile")
    kubectl("-n hello rollout status deploy/hello --timeout=90s")


def roll_back_and_restart():
    page.click("Roll back")
    confirm("Roll back")
    becomes("-n hello deploy/hello", "..readinessProbe.periodSeconds", "1")
    kubectl("-n hello rollout status deploy/hello --timeout=90s")
    page.click("Restart")
    confirm("Restart")
    assert "restartedAt" in kubectl("-n hello get deploy/hello -o jsonpath={.spec.template.metadata}")
    kubectl("-n hello rollout status deploy/hello --timeout=90s")


def drain_a_node():
    go("nodes/-/node-2", "Capacity")
    page.click("Drain")
    confirm("Drain")
    assert not kubectl("get pods -A --field-selector=spec.nodeName=node-2 -o name")
    page.click("Uncordon")
    becomes("node/node-2", ".spec.unschedulable", "")


def create_and_delete_a_custom_resource():
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    spec = {"group": "example.com", "scope": "Namespaced", "names": {"kind": "Boat", "plural": "boats"}, "versions": [version]}
    kubectl("create -f -", {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "boats.example.com"}, "spec": spec})
    kubectl("wait --for=condition=Established crd/boats.example.com")
    until(lambda: "boats" in kubectl("api-resources --api-group=example.com"), lambda: "discovery has no boats")
    go("create", "Preview changes")
    page.fill("textarea", "apiVersion: example.com/v1\nkind: Boat\nmetadata:\n  name: argo\n")
    page.click("Preview changes")
    page.click("Save")
    page.sees("Boat in default", "argo", "Details")
    page.click("Delete")
    confirm("Delete")
    assert not kubectl("get boats -o name")


def use_a_phone_in_the_dark():
    page.click("Theme")
    page.resize(390, 780)
    page.click("Menu")
    page.click("Overview")
    page.sees("Pod shop/report", "disk=ssd")
    assert page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(20, 23, 28)"
    page.review("phone")
    page.resize(1280, 800)


def sign_in_with_oidc_and_see_one_namespace():
    kubectl("-n shop create rolebinding ada --clusterrole=view --user=oidc:ada")

    def signs_in():
        # The server accepts tokens when it has fetched the keys of the provider.
        page.click("Sign in with 10.200.0.101")
        outcome = page.wait("/oidc:ada|does not accept/.exec(document.body.innerText)?.[0]")
        page.evaluate("document.querySelector('.sign-in .error').textContent = ''")
        return outcome == "oidc:ada"

    page.click("Sign out")
    until(signs_in, lambda: "the server does not accept the token")
    page.sees("You may not list")
    page.press("n", *"shop", "Enter")
    page.click("Pod shop/report")
    page.sees("Containers")
    offered = "[...document.querySelectorAll('main button, .tabs a')].map(own => own.textContent)"
    assert page.evaluate(offered) == ["Summary", "YAML", "Logs", "Application", "History"]
    page.click("YAML", ".tabs a")
    page.sees("You may not change this object.")
    assert "Create an object" not in page.evaluate("document.body.innerText")


def sign_in_with_the_command():
    command = [os.environ["TRIREME_PROGRAM"], "console", "--no-browser", f"--kubeconfig={KUBECONFIG}", f"--server={SERVER}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            page.call("Page.navigate", url=next(line for line in proxy.stdout if "ticket=" in line).strip())
            page.sees("kubernetes-admin", "Pod shop/report", "disk=ssd")
            assert page.evaluate("fetch('/api').then(response => response.status)") == 401
            first_event = """import('/console/api.js').then(api => new Promise(resolve => {
                const socket = api.openSocket('/api/v1/nodes?watch=true', 'table.trireme.io');
                socket.onmessage = socket.onclose = event => resolve(event.data);
            }))"""
            assert json.loads(page.evaluate(first_event))["object"]["kind"] == "Table"
        finally:
            proxy.terminate()


issuer.start(FOLDER)
page = Browser(CHROMIUM, f"{FOLDER}/profile")
try:
    for task in (sign_in_with_a_kubeconfig, see_what_is_wrong_and_why, find_a_pod_with_the_keyboard, search_the_logs_of_a_deleted_pod,
                 open_a_terminal, scale_a_deployment, edit_yaml_with_a_preview, roll_back_and_restart, drain_a_node,
                 create_and_delete_a_custom_resource, use_a_phone_in_the_dark, sign_in_with_oidc_and_see_one_namespace):
        print("   ", task.__name__.replace("_", " "), flush=True)
        task()
    sign_in_with_the_command()
    assert not page.errors, page.errors
finally:
    page.close()
