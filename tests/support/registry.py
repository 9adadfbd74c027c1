"""A real OCI registry (Debian's docker-registry), and images and wheels built without a network."""

import contextlib
import functools
import gzip
import hashlib
import io
import json
import re
import shutil
import subprocess
import sysconfig
import tarfile
import threading
import zipfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx

from devcluster.ports import free_ports
from edge_agent.software.image_manifest import node_architecture
from tests.support.waiting import eventually_sync

CREDENTIALS = "alice:correct-horse"
_HTPASSWD = "alice:$2b$04$abcdefghijklmnopqrstuuPoaPXzWjiVz4HaNq2LJXksWbO79E.S6\n"
_OCI = "application/vnd.oci.image"
SYSTEM_PYTHON = Path("/usr/bin/python3")


@dataclass(frozen=True)
class Layer:
    """A compressed layer, and the digest of its uncompressed form."""

    data: bytes
    diff_id: str
    compression: str = "gzip"


def _digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def entry(name: str, content: bytes = b"", **attributes: object) -> tuple[tarfile.TarInfo, bytes]:
    """Return a member of a layer. `attributes` are those of `tarfile.TarInfo`."""
    info = tarfile.TarInfo(name)
    info.size, info.mode = len(content), 0o755
    for attribute, value in attributes.items():
        setattr(info, attribute, value)
    return info, content


def layer(
    *entries: tuple[tarfile.TarInfo, bytes], host_files: Mapping[str, Path] | None = None
) -> Layer:
    """Build a layer from members, and from files of this machine by their path in the layer."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", dereference=True) as archive:
        for name, path in (host_files or {}).items():
            archive.add(path, name, recursive=False)
        for info, content in entries:
            archive.addfile(info, io.BytesIO(content))
    return Layer(gzip.compress(buffer.getvalue(), 1, mtime=0), _digest(buffer.getvalue()))


@functools.cache
def busybox_layer() -> Layer:
    """A shell and its tools, with the users `root` and `app` (1234)."""
    program = Path(shutil.which("busybox") or "busybox")
    names = subprocess.check_output([program, "--list"], text=True).split()
    links = [
        entry(f"bin/{name}", type=tarfile.SYMTYPE, linkname="busybox")
        for name in names
        if name != "busybox"
    ]
    return layer(
        entry("bin/busybox", program.read_bytes()),
        *links,
        entry("etc/passwd", b"root:x:0:0::/root:/bin/sh\napp:x:1234:1234::/home/app:/bin/sh\n"),
        entry("etc/group", b"root:x:0:\napp:x:1234:\n"),
        entry("home/app", type=tarfile.DIRTYPE, uid=1234, gid=1234, mode=0o700),
        entry("home/app/own", b"private\n", uid=1234, gid=1234, mode=0o600),
        entry("tmp", type=tarfile.DIRTYPE, mode=0o1777),
    )


@functools.cache
def python_layer() -> Layer:
    """The system's Python with its standard library, and the C and C++ runtimes for wheels."""
    program = SYSTEM_PYTHON.resolve()
    library = Path("/usr/lib", program.name)
    skipped = re.compile(r"/(test|lib2to3|idlelib|tkinter|pydoc_data|config-[^/]*)/")
    files = [
        path for path in library.rglob("*") if path.is_file() and not skipped.search(str(path))
    ]
    runtimes = Path("/usr/lib", sysconfig.get_config_var("MULTIARCH"))
    names = ("stdc++.so.6", "pthread.so.0", "dl.so.2", "rt.so.1", "util.so.1")
    extra = [runtimes / f"lib{name}" for name in names]
    modules = [path for path in files if path.suffix == ".so"]
    needed = subprocess.check_output(["ldd", program, *extra, *modules], text=True)
    libraries = {Path(path) for path in re.findall(r"(/\S+) \(0x", needed)}
    return layer(
        entry("usr/bin/python3", type=tarfile.SYMTYPE, linkname=program.name),
        host_files={str(path): path for path in sorted({program, *files, *extra, *libraries})},
    )


class _IndexHandler(SimpleHTTPRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # uv stops when it has a wheel's metadata.
            super().handle()


@contextlib.contextmanager
def package_index(directory: Path) -> Iterator[str]:
    """Serve a directory as a package index. A directory listing is a valid page of PEP 503."""
    handler = functools.partial(_IndexHandler, directory=str(directory))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def build_backend(code: str) -> dict[str, str]:
    """Return the files of a project whose build runs `code`, which can use `os` and `time`."""
    return {
        "pyproject.toml": 'build-system={requires=[],build-backend="backend",backend-path=["."]}',
        "backend.py": f"import os, time\n{code}\n",
    }


def write_wheel(
    directory: Path, name: str, version: str = "1.0", requires: Sequence[str] = ()
) -> None:
    """Write a wheel with one module, and a command of the same name that prints its version."""
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"VERSION = {version!r}\ndef main():\n    print({name!r}, VERSION)\n",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        + "".join(f"Requires-Dist: {each}\n" for each in requires),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in (*files, f"{info}/RECORD"))
    with zipfile.ZipFile(directory / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


class Registry:
    """One registry process, without TLS. A private one needs `CREDENTIALS`.

    `config` has further sections of its configuration file.
    """

    def __init__(self, directory: Path, *, private: bool = False) -> None:
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self._directory = directory
        self._private = private
        self.config: dict[str, object] = {}
        self._process: subprocess.Popen[bytes] | None = None
        user, _, password = CREDENTIALS.partition(":")
        self.http = httpx.Client(
            base_url=f"http://{self.address}/v2/",
            auth=(user, password),
            timeout=120,
            verify=False,  # There is no TLS, and loading the CAs takes time
            trust_env=False,
        )

    def start(self) -> None:
        """Start or restart the registry, and wait until it answers."""
        directory = self._directory
        directory.mkdir(parents=True, exist_ok=True)
        config: dict[str, object] = {
            **self.config,
            "version": "0.1",
            "storage": {"filesystem": {"rootdirectory": str(directory / "data")}},
            "http": {"addr": self.address},
        }
        if self._private:
            (directory / "htpasswd").write_text(_HTPASSWD)
            config["auth"] = {"htpasswd": {"realm": "test", "path": str(directory / "htpasswd")}}
        (directory / "config.yml").write_text(json.dumps(config))
        command = ["setpriv", "--pdeathsig", "KILL", "docker-registry", "serve", "config.yml"]
        with (directory / "log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        eventually_sync(self._is_up, every_s=0.05, what="the registry serving")

    def _is_up(self) -> bool:
        with contextlib.suppress(httpx.TransportError):
            return self.http.get("").is_success
        return False

    def stop(self) -> None:
        """Kill the process. Its images stay on disk."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    def downloads(self, name: str) -> int:
        """Return how many blobs of a repository clients have requested."""
        return (self._directory / "log").read_text().count(f'"GET /v2/{name}/blobs/')

    def requests(self, blob: Layer) -> int:
        """Return how often clients have requested a layer, in any repository."""
        log = (self._directory / "log").read_text()
        return len(re.findall(rf'"GET /v2/\S+/blobs/{_digest(blob.data)}', log))

    def blob_file(self, blob: Layer) -> Path:
        """Return where the registry stores a layer."""
        name = _digest(blob.data).partition(":")[2]
        return self._directory / "data/docker/registry/v2/blobs/sha256" / name[:2] / name / "data"

    def push(self, reference: str, *layers: Layer, architecture: str = "", **config: object) -> str:
        """Push an image as `NAME:TAG` and return its digest. `config` has keys such as `Cmd`."""
        name = reference.partition(":")[0]
        image = {
            "architecture": architecture or node_architecture(),
            "os": "linux",
            "config": {"Env": ["PATH=/usr/local/bin:/usr/bin:/bin"], **config},
            "rootfs": {"type": "layers", "diff_ids": [each.diff_id for each in layers]},
            "history": [{} for _ in layers],  # `podman build` needs it.
        }
        manifest = {
            "config": self._push_blob(name, "config.v1+json", json.dumps(image).encode()),
            "layers": [
                self._push_blob(name, f"layer.v1.tar+{each.compression}".rstrip("+"), each.data)
                for each in layers
            ],
        }
        return self._push_manifest(reference, "manifest", manifest)

    def push_index(self, reference: str, digests: Mapping[str, str]) -> str:
        """Push an index of this repository's images by architecture, and return its digest."""
        name, kind = reference.partition(":")[0], f"{_OCI}.manifest.v1+json"
        manifests = [
            {
                "mediaType": kind,
                "digest": digest,
                "size": len(
                    self.http.get(f"{name}/manifests/{digest}", headers={"Accept": kind}).content
                ),
                "platform": {"architecture": architecture, "os": "linux"},
            }
            for architecture, digest in digests.items()
        ]
        return self._push_manifest(reference, "index", {"manifests": manifests})

    def _push_blob(self, name: str, kind: str, data: bytes) -> dict[str, object]:
        digest = _digest(data)
        if not self.http.head(f"{name}/blobs/{digest}").is_success:
            upload = self.http.post(f"{name}/blobs/uploads/").headers["Location"]
            self.http.put(f"{upload}&digest={digest}", content=data).raise_for_status()
        return {"mediaType": f"{_OCI}.{kind}", "digest": digest, "size": len(data)}

    def _push_manifest(self, reference: str, kind: str, fields: Mapping[str, object]) -> str:
        name, _, tag = reference.partition(":")
        media_type = f"{_OCI}.{kind}.v1+json"
        body = json.dumps({"schemaVersion": 2, "mediaType": media_type, **fields}).encode()
        self.http.put(
            f"{name}/manifests/{tag or 'latest'}",
            content=body,
            headers={"Content-Type": media_type},
        ).raise_for_status()
        return _digest(body)


@contextlib.contextmanager
def running_registry(directory: Path, *, private: bool = False) -> Iterator[Registry]:
    """Run a registry for the duration of the context."""
    registry = Registry(directory, private=private)
    try:
        registry.start()
        yield registry
    finally:
        registry.stop()
        registry.http.close()
