"""Builds images without a registry: the project's Containerfile, and the pause image of pods.

debootstrap and micromamba replace the download of the base image. Layers are cached in
`.tools/containers`.
"""

import fcntl
import shutil
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from tests.support.image_python import PYTHON_VERSION, add_python

ROOT = Path(__file__).parents[3]
CACHE = ROOT / ".tools" / "containers"
IMAGE, PAUSE_IMAGE = "localhost/intertie:test", "localhost/pause:test"
_BASE = f"localhost/python:{PYTHON_VERSION}"
_HOST_SETTINGS = ("etc/pip.conf", "usr/local/share/ca-certificates")
"""A build on a machine with a package mirror or a private CA needs these."""


def intertie_archive(directory: Path) -> Path:
    """Build `IMAGE` from the checkout, and return the path of its archive in `directory`."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _BASE not in _buildah("images", "--format", "{{.Name}}:{{.Tag}}").split():
            _build_base()
        options = ("--layers", "--isolation", "chroot", "--build-arg", f"BASE={_BASE}")
        _buildah("build", *options, "--tag", IMAGE, str(ROOT))
        archive = _export(IMAGE, directory / "intertie.tar")
        _buildah("rm", "--all")  # An interrupted build leaves containers.
        _buildah("rmi", "--prune")
        return archive


def pause_archive(directory: Path) -> Path:
    """Build `PAUSE_IMAGE`, which has `sh` and `sleep`, and return the path of its archive."""
    buildah = partial(_buildah, cache=directory / "pause")
    container = buildah("from", "scratch")
    for name in ("sh", "sleep"):
        buildah("copy", container, shutil.which("busybox") or "busybox", f"/bin/{name}")
    buildah("config", "--user=65535", '--entrypoint=["/bin/sleep", "2147483647"]', container)
    buildah("commit", "--rm", container, f"docker-archive:{directory / 'pause.tar'}:{PAUSE_IMAGE}")
    return directory / "pause.tar"


def _build_base() -> None:
    with tempfile.TemporaryDirectory(dir=CACHE) as directory:
        root = Path(directory) / "root"
        debootstrap = ["debootstrap", "--variant=minbase", "bookworm", str(root)]
        subprocess.run(["unshare", "--mount", *debootstrap], check=True, capture_output=True)
        shutil.rmtree(root / "var/cache/apt/archives")
        add_python(root, "/opt/python")
        (root / "usr/local/bin/python3").symlink_to("/opt/python/bin/python3")
        settings = [name for name in _HOST_SETTINGS if Path("/", name).exists()]
        subprocess.run(["cp", "-r", "--parents", *settings, root], cwd="/", check=bool(settings))
        container = _buildah("from", "scratch")
        _buildah("copy", container, str(root), "/")
        _buildah("commit", "--rm", container, _BASE)


def _export(image: str, archive: Path) -> Path:
    archive.unlink(missing_ok=True)
    _buildah("push", image, f"docker-archive:{archive}:{image}")
    return archive


def _buildah(*arguments: str, cache: Path = CACHE) -> str:
    storage = [f"--root={cache.resolve()}/storage", f"--runroot={cache.resolve()}/run"]
    if cache != CACHE:
        storage.append("--storage-driver=vfs")  # It leaves no mount behind.
    command = ["buildah", *storage, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{command}: {done.stdout[-2000:]}{done.stderr[-2000:]}"
    return done.stdout.strip()
