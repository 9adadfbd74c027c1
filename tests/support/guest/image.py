"""Build the disk image of a guest with mmdebstrap, and cache it in `.tools/guest/`.

An image holds Debian and the third-party Python packages. It does not hold Intertie, which
`sources.py` copies into the running guest, so a change of the code needs no new image.
A bare image has neither Python nor our programs, and its tests install the bundle.
"""

import fcntl
import hashlib
import os
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from packaging.requirements import Requirement

from tests.support.image_python import PYTHON_VERSION, add_python
from tools.environment import DEBIAN_KEYRING, ROOT, TOOLS

CACHE = TOOLS / "guest"
SUITE = "trixie"
PYTHON_PREFIX = "/opt/python"
VENV = "/opt/intertie"
SITE_PACKAGES = f"{VENV}/lib/python{PYTHON_VERSION}/site-packages"
DEFAULT_MIRROR = "http://deb.debian.org/debian"
CONSTRAINTS = ROOT / "tools" / "constraints.txt"
FORMAT = 2
"""Increase it when a change of this module must replace existing images."""

COMMON_FILES = {
    "etc/hostname": "guest\n",
    "etc/hosts": "127.0.0.1 localhost guest\n",
    "etc/resolv.conf": "",
    "etc/ssh/sshd_config.d/tests.conf": "AuthorizedKeysFile /etc/ssh/tests.pub\nMaxSessions 100\n",
    # Connections to the forwarded ports of the guest's loopback go to the host's loopback. Unlike
    # an SSH tunnel, this still works while the guest shuts down.
    "etc/sysctl.d/forward.conf": "net.ipv4.conf.eth0.route_localnet = 1\n",
    "etc/nftables.conf": """\
table ip host {
    set ports { type inet_service; }
    chain output {
        type nat hook output priority -100;
        ip daddr 127.0.0.1 tcp dport @ports dnat to 10.0.2.2
    }
    chain postrouting {
        type nat hook postrouting priority 100;
        ip saddr 127.0.0.1 ip daddr 10.0.2.2 masquerade
    }
}
""",
}


@dataclass(frozen=True, slots=True)
class Recipe:
    """What an image contains."""

    name: str
    architecture: str
    """As `uname -m` prints it."""
    debian_architecture: str
    variant: str
    """The `--variant` of mmdebstrap."""
    packages: tuple[str, ...]
    extras: tuple[str, ...] = ()
    """The extras of intertie-server whose dependencies are installed."""
    suite: str = SUITE

    @property
    def is_bare(self) -> bool:
        return "python3" not in self.packages

    @property
    def setup_script(self) -> Path:
        return Path(__file__).with_name(f"setup_{self.name}.sh")


X86_64 = Recipe(
    name="x86_64",
    architecture="x86_64",
    debian_architecture="amd64",
    variant="apt",
    packages=(
        *("python3", "catatonit", "crun", "nftables", "slirp4netns"),
        *("busybox-static", "iproute2", "kmod", "openssh-server", "procps", "rsync"),
        *("linux-image-cloud-amd64", "tiny-initramfs", "apparmor", "user-mode-linux"),
        *("systemd-sysv", "udev", "dbus", "dbus-user-session", "libpam-systemd", "login"),
        *("etcd-server", "haproxy", "skopeo", "ca-certificates", "git", "make", "sudo"),
        *("e2fsprogs", "dropbear-bin", "libnss-wrapper", "sshfs", "openssh-sftp-server"),
        "nfs-kernel-server",
    ),
    extras=("examples", "twin"),
)
DEBIAN_11 = Recipe(
    name="debian11",
    architecture="x86_64",
    debian_architecture="amd64",
    variant="apt",
    packages=(
        *("linux-image-cloud-amd64", "tiny-initramfs", "openssh-server"),
        *("systemd-sysv", "udev", "dbus", "libpam-systemd"),
    ),
    suite="bullseye",
)
ARM64 = Recipe(
    name="aarch64",
    architecture="aarch64",
    debian_architecture="arm64",
    variant="extract",
    packages=(
        *("catatonit", "iproute2", "kmod", "openssh-server"),
        *("linux-image-cloud-arm64", "tiny-initramfs"),
        # This variant leaves out even the essential packages.
        *("base-files", "base-passwd", "bash", "coreutils", "dash"),
        *("findutils", "grep", "gzip", "libc-bin", "mount", "sed", "tar", "util-linux"),
    ),
)
RECIPES = {recipe.name: recipe for recipe in (X86_64, DEBIAN_11, ARM64)}


@dataclass(frozen=True, slots=True)
class Image:
    """The files of a built image."""

    recipe: Recipe
    directory: Path

    @property
    def root(self) -> Path:
        """The tree from which the disk was made."""
        return self.directory / "root"

    @property
    def disk(self) -> Path:
        return self.directory / "disk.img"

    @property
    def kernel(self) -> Path:
        return next((self.root / "boot").glob("vmlinuz-*"))

    @property
    def ssh_key(self) -> Path:
        return self.directory / "key"


def ensure_image(recipe: Recipe = X86_64) -> Image:
    """Return the image of `recipe`. If it is not cached, build it and delete older ones.

    A build takes a few minutes, and needs root and the Debian and Python package archives.
    """
    image = Image(recipe, CACHE / f"{recipe.name}-{_digest(recipe)}")
    with locked(recipe.name):
        if not image.disk.exists():
            for outdated in CACHE.glob(f"{recipe.name}-*"):
                shutil.rmtree(outdated)
            _build(image)
    return image


def compile_bytecode(directory: Path) -> None:
    """Compile the modules below `directory` on the host, because emulation is slow."""
    # The status is ignored: a file with a syntax error fails when it is imported, if ever.
    command = [sys.executable, "-W", "ignore", "-m", "compileall", "-qq", str(directory)]
    subprocess.run(command, check=False)


@contextmanager
def locked(name: str) -> Iterator[None]:
    """Keep other test runs away from one part of the cache."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _digest(recipe: Recipe) -> str:
    inputs = (
        (FORMAT, SUITE, PYTHON_VERSION, recipe, COMMON_FILES),
        recipe.setup_script.read_text(encoding="utf-8"),
        _requirements(recipe),
        CONSTRAINTS.read_text(encoding="utf-8"),
    )
    return hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]


def _requirements(recipe: Recipe) -> list[str]:
    """Return the third-party requirements. They are sorted, so moving one keeps the image."""
    client = _project(ROOT / "client")
    server = _project(ROOT)
    requirements = {*client["dependencies"], *server["dependencies"]}
    for extra in recipe.extras:
        requirements.update(server["optional-dependencies"][extra])
    own = (client["name"], server["name"])
    return sorted(each for each in requirements if Requirement(each).name not in own)


def _project(directory: Path) -> Any:
    return tomllib.loads((directory / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def _build(image: Image) -> None:
    image.directory.mkdir(mode=0o700)  # The tree has setuid programs, and the key is private.
    _install_debian(image)
    for name, text in COMMON_FILES.items():
        path = image.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)  # A symbolic link could point to a file of the host.
        path.write_text(text, encoding="utf-8")
    _run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "tests", "-f", image.ssh_key)
    shutil.copy(image.ssh_key.with_suffix(".pub"), image.root / "etc/ssh/tests.pub")
    if not image.recipe.is_bare:
        _install_python_packages(image)
    unfinished = image.disk.with_suffix(".unfinished")
    _run("/usr/sbin/mkfs.ext4", "-q", "-d", image.root, unfinished, "16G")
    unfinished.rename(image.disk)


def _install_debian(image: Image) -> None:
    recipe = image.recipe
    _run(
        "mmdebstrap",
        "--mode=root",
        f"--variant={recipe.variant}",
        f"--architectures={recipe.debian_architecture}",
        f"--include={','.join(recipe.packages)}",
        f"--keyring={DEBIAN_KEYRING}",
        "--dpkgopt=force-unsafe-io",
        recipe.suite,
        image.root,
        f"deb {_mirror()} {recipe.suite} main",
    )
    # The host can run the image's own shell only if it has the same architecture.
    chroot = ["/usr/sbin/chroot", "."] if recipe.architecture == "x86_64" else []
    with recipe.setup_script.open("rb") as script:
        subprocess.run([*chroot, "/bin/sh"], stdin=script, cwd=image.root, check=True)


def _mirror() -> str:
    """Return the host's Debian mirror, or the default one on another distribution."""
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.run(query, capture_output=True, text=True, check=True).stdout.split()
    return next((each for each in mirrors if each.startswith("http")), DEFAULT_MIRROR)


def _install_python_packages(image: Image) -> None:
    add_python(image.root, PYTHON_PREFIX)
    # The copy has new file times, and an ordinary user cannot replace its stale bytecode.
    compile_bytecode(image.root / PYTHON_PREFIX[1:] / "lib" / f"python{PYTHON_VERSION}")
    programs = image.root / VENV[1:] / "bin"
    programs.mkdir(parents=True)
    settings = f"home = {PYTHON_PREFIX}/bin\ninclude-system-site-packages = false\n"
    programs.with_name("pyvenv.cfg").write_text(settings, encoding="utf-8")
    for name in ("python", "python3"):
        (programs / name).symlink_to(f"{PYTHON_PREFIX}/bin/python{PYTHON_VERSION}")
    target = image.root / SITE_PACKAGES[1:]
    requirements = _requirements(image.recipe)
    _pip(image.recipe, "install", "--no-compile", f"--target={target}", *requirements)
    (target / "bin" / "uv").rename(programs / "uv")
    shutil.rmtree(target / "bin")  # These scripts name the host's interpreter.
    compile_bytecode(image.root / VENV[1:])


def _pip(recipe: Recipe, *arguments: str) -> None:
    """Run the host's pip for the guest's Python, with the pinned versions."""
    # With --platform, pip accepts only the tags that are listed. Debian 13 has glibc 2.41.
    tags = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, 42))]
    _run(
        *(sys.executable, "-m", "pip", *arguments, "-qq", "--only-binary=:all:"),
        *(f"--platform={tag}_{recipe.architecture}" for tag in tags),
        f"--constraint={CONSTRAINTS}",
    )


def _run(*command: str | Path) -> None:
    environment = {**os.environ, "LC_ALL": "C.UTF-8"}
    subprocess.run(command, check=True, stdin=subprocess.DEVNULL, env=environment, umask=0o022)
