"""The local cluster of run.sh, with substitutes for the images that the tests name."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import images

WEB_ROOT = "/usr/share/nginx/html"
COMMANDS = {
    "gcr.io/google_containers/pause:latest": ["sleep", "infinity"],
    "ubuntu:latest": ["sleep", "infinity"],
    "nginx:latest": ["busybox", "httpd", "-f", "-h", WEB_ROOT],
}


class KindCluster:
    def __init__(self, name, image):
        self.kubectl_path = shutil.which("kubectl")
        self.kubeconfig_path = Path(os.environ["KUBECONFIG"])

    def create(self):
        programs = {f"/bin/{name}": Path(shutil.which(name)) for name in ["busybox", "cat", "date", "dd", "sleep"]}
        files = images.with_libraries(programs) | {f"{WEB_ROOT}/index.html": "Hello"}
        archive = Path(tempfile.gettempdir(), "image.tar")
        for name, command in COMMANDS.items():
            images.write_archive(archive, [name], files, {"Cmd": command, "Env": ["PATH=/bin"]})
            load = ["image", "load", "--data-dir", os.environ["TRIREME_DATA"], archive]
            subprocess.run([os.environ["TRIREME"], *load], check=True)
        # Tests expect the pods of a control plane.
        self.kubectl("--namespace=kube-system", "run", "pause", "--image=trireme/pause")

    def kubectl(self, *arguments):
        return subprocess.check_output([self.kubectl_path, "--kubeconfig", self.kubeconfig_path, *arguments], text=True)
