"""The node's programs for `task cp` and `task ssh`, which run in any image (docs/tasks/connect.md).

They run inside the sandbox as the task's user, so they can do only what the task can. The scripts
of this package use a static BusyBox. Other programs bring the host's libraries and loader along.
"""

import errno
import os
import subprocess
import threading
from collections.abc import Mapping
from importlib.resources import files
from pathlib import Path

from edge_agent.sandbox import host, image
from edge_agent.sandbox.image import SandboxUser
from edge_agent.supervisor.container.layers import Layers
from intertie.base.programs import BUNDLED, find_program
from intertie.model.debug import SSH_USER, SessionKind

DIRECTORY = "/dev/bin/toolbox.d"
"""Where a sandbox has the toolbox. Its parent is `Directories.bin`."""
SCRIPTS = {SessionKind.DOWNLOAD: "download", SessionKind.UPLOAD: "upload", SessionKind.SSH: "sshd"}
_NSS_WRAPPER = "libnss_wrapper.so"
_PACKAGES = {
    "busybox": "busybox-static",
    "dropbear": "dropbear-bin",
    _NSS_WRAPPER: "libnss-wrapper",
    "sftp-server": "openssh-sftp-server",
    "rsync": "rsync",
}
_HEADER = f"#!{DIRECTORY}/applets/sh\ntoolbox={DIRECTORY}\n"
_PASSWD = "/etc/intertie-ssh/passwd"  # noqa: S105 - a path
_GROUP = "/etc/intertie-ssh/group"
_installing = threading.Lock()


def login_files(user: SandboxUser, rootfs: Layers | None) -> dict[str, str]:
    """Return the files that let Dropbear log in as the task's user, whatever the image says.

    Only the toolbox reads this account, through nss_wrapper(1). It has no password, because the
    tunnel has authenticated the user, and Dropbear listens on no port.
    """
    shells = image.read_file(rootfs, "/etc/shells") if rootfs else ""
    return {
        _PASSWD: f"{SSH_USER}::{user.uid}:{user.gid}::/:{DIRECTORY}/login\n",
        _GROUP: f"{SSH_USER}:x:{user.gid}:\n",
        "/etc/shells": f"{shells.rstrip() or '/bin/sh'}\n{DIRECTORY}/login\n",
    }


def profile_files(rootfs: Layers | None) -> dict[str, str]:
    """Return the start files for the login shells of a workspace. See `profile.sh`."""
    return {
        "/etc/profile": (files(__name__) / "profile.sh").read_text(),
        "/etc/profile.image": image.read_file(rootfs, "/etc/profile") if rootfs else "",
    }


def missing_packages(kind: SessionKind) -> str:
    """Return what the host lacks for a key of `SCRIPTS`, or "" if it has everything. Blocks."""
    names = _PACKAGES if kind is SessionKind.SSH else ["busybox"]
    missing = " ".join(_PACKAGES[name] for name in names if not _find(name))
    return missing and f"programs are missing; run apt install {missing}"


def install(bin_directory: Path, kind: SessionKind) -> None:
    """Copy what a key of `SCRIPTS` needs to where all sandboxes see it. Blocks. Raises OSError."""
    if problem := missing_packages(kind):
        raise OSError(errno.ENOENT, problem)
    with _installing:
        _install(bin_directory / Path(DIRECTORY).name, kind)


def _install(root: Path, kind: SessionKind) -> None:
    for directory in (root, root / "applets", root / "bin", root / "lib"):
        directory.mkdir(exist_ok=True)
        directory.chmod(0o755)
    busybox = _find("busybox")
    contents = {"busybox": Path(busybox).read_bytes()}
    for name in (*SCRIPTS.values(), "login"):
        contents[name] = _HEADER.encode() + (files(__name__) / f"{name}.sh").read_bytes()
    if kind is SessionKind.SSH:
        contents[f"lib/{_NSS_WRAPPER}"] = Path(_find(_NSS_WRAPPER)).read_bytes()
        for name in ("dropbear", "sftp-server", "bin/rsync", "bin/scp"):
            if program := _find(Path(name).name):  # scp is optional: only old clients need it.
                contents |= _relocated(name, program)
    for name, content in contents.items():  # Tasks may be running the old files.
        unfinished = root / ".new"
        unfinished.write_bytes(content)
        unfinished.chmod(0o755)
        unfinished.replace(root / name)
    for applet in subprocess.check_output([busybox, "--list"], text=True).split():
        if not (root / "applets" / applet).is_symlink():
            (root / "applets" / applet).symlink_to("../busybox")


def _relocated(name: str, program: str) -> Mapping[str, bytes]:
    """Return a program, its libraries, and a script `name` that starts it without the image's."""
    paths = [Path(path) for path in host.program_files(program)]
    script = (
        f"{_HEADER}unset LD_PRELOAD\n"
        f"export NSS_WRAPPER_PASSWD={_PASSWD} NSS_WRAPPER_GROUP={_GROUP}\n"
        f"exec $toolbox/lib/{paths[-1].name} --library-path $toolbox/lib "
        f'--preload {_NSS_WRAPPER} $toolbox/lib/{paths[0].name} "$@"\n'
    )
    return {f"lib/{path.name}": path.read_bytes() for path in paths} | {name: script.encode()}


def _find(name: str) -> str:
    if name == _NSS_WRAPPER:
        directories = [
            BUNDLED / "lib",
            *Path("/usr/lib").glob(f"{os.uname().machine}-*"),
            Path("/usr/lib64"),
        ]
        return next((str(each / name) for each in directories if (each / name).exists()), "")
    path = find_program(name)
    is_dynamic_busybox = name == "busybox" and path and len(host.program_files(path)) > 1
    return "" if is_dynamic_busybox else path
