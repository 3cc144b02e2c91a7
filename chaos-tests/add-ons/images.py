"""Packs programs of this machine into image archives."""

import hashlib
import io
import json
import re
import subprocess
import tarfile
import tempfile
from pathlib import Path


def with_libraries(programs: dict[str, Path]) -> dict[str, Path]:
    """Returns the files of an image, by their paths in it: the programs, and the libraries that they load."""
    files = dict(programs)
    for program in programs.values():
        # It fails for a static program.
        listed = subprocess.run(["ldd", program], capture_output=True, text=True, check=False).stdout
        for library in map(Path, re.findall(r"(/\S+) \(0x", listed)):
            directory = library.parent if library.name.startswith("ld-") else "/usr/lib"
            files[f"{directory}/{library.name}"] = library
    return files


def write_archive(archive: Path, names: list[str], files: dict[str, Path | str], config: dict) -> None:
    """Writes an image in the format of `docker save`. A file is a path of this machine, or its text."""
    with tempfile.NamedTemporaryFile(dir=archive.parent) as layer:
        with tarfile.open(fileobj=layer, mode="w", dereference=True) as tar:
            temporary = tarfile.TarInfo("tmp")
            temporary.type, temporary.mode = tarfile.DIRTYPE, 0o1777
            tar.addfile(temporary)
            for path, source in files.items():
                if isinstance(source, Path):
                    tar.add(source, path.lstrip("/"))
                else:
                    add_text(tar, path.lstrip("/"), source)
        layer.seek(0)
        digest = hashlib.file_digest(layer, "sha256").hexdigest()
        architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
        rootfs = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
        image = {"architecture": architecture, "os": "linux", "config": config, "rootfs": rootfs}
        manifest = [{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]
        with tarfile.open(archive, "w") as tar:
            tar.add(layer.name, "layer.tar")
            add_text(tar, "config.json", json.dumps(image))
            add_text(tar, "manifest.json", json.dumps(manifest))


def add_text(tar: tarfile.TarFile, path: str, text: str) -> None:
    entry = tarfile.TarInfo(path)
    entry.size, entry.mode = len(text.encode()), 0o755
    tar.addfile(entry, io.BytesIO(text.encode()))
