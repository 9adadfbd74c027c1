"""Prepare the OCI hooks of a container, which vendors use to set up their driver libraries.

A `createContainer` hook runs as the container's only user. Unless that is root, exec clears the
capabilities that the hook needs to mount and to create namespaces. Such a hook therefore runs
through a copy of setpriv(1) with file capabilities, which passes them on as ambient ones
(capabilities(7)). They hold only in the container's user namespace, as those of its root would.
A container with a range of IDs needs none of this, because its hooks run as its root.
"""

import contextlib
import errno
import os
import struct
from collections.abc import Iterator
from typing import Final

from edge_agent.supervisor.container.id_ranges import has_range
from edge_agent.supervisor.container.spec import ContainerSpec

_CAPABILITIES: Final = {
    "chown": 0,
    "dac_override": 1,
    "fowner": 3,
    "setgid": 6,
    "setuid": 7,
    "net_admin": 12,
    "sys_chroot": 18,
    "sys_admin": 21,
}
"""Names and numbers, from linux/capability.h."""
_REVISION_2_EFFECTIVE: Final = 0x02000001
_SETPRIV: Final = ("/usr/bin/setpriv", "/bin/setpriv")
_MAX_OUTPUT_BYTES: Final = 1000


@contextlib.contextmanager
def prepared(spec: ContainerSpec, uid: int | None) -> Iterator[None]:
    """Edit `spec.config` for a start within the block. `uid` is the container's user on the host.

    Raises:
        OSError: The hooks cannot be given their capabilities.
    """
    config = spec.config
    if config.get("hooks"):
        streams = ("run.oci.hooks.stdout", "run.oci.hooks.stderr")  # crun(1)
        config.setdefault("annotations", {}).update(dict.fromkeys(streams, _log_path(spec)))
    hooks = config.get("hooks", {}).get("createContainer")
    if not hooks or config["process"]["user"]["uid"] == 0 or has_range(config):
        yield
        return
    setpriv = f"{spec.mount_dir}/setpriv"
    _install_setpriv(setpriv, uid or 0)
    names = ",".join(f"+{name}" for name in _CAPABILITIES)
    for hook in hooks:
        options = [f"--inh-caps={names}", f"--ambient-caps={names}"]
        hook["args"] = [setpriv, *options, "--", hook["path"], *hook.get("args", [])[1:]]
        hook["path"] = setpriv
    try:
        yield
    finally:
        os.unlink(setpriv)


def is_about_hook(message: str) -> bool:
    """Return whether a message of crun says that a hook has failed or timed out."""
    return "executing hook" in message or "timeout expired for" in message


def explain(spec: ContainerSpec, message: str) -> str:
    """Return crun's message about a failed hook, with the end of what the hooks printed."""
    setpriv = f"{spec.mount_dir}/setpriv"
    hooks = spec.config.get("hooks", {}).get("createContainer", ())
    wrapped = (hook["args"] for hook in hooks if hook["path"] == setpriv)
    programs = dict.fromkeys(arguments[arguments.index("--") + 1] for arguments in wrapped)
    message = message.replace(setpriv, " or ".join(programs))
    # crun does not always pass the timeout on. A hook that has exited has a code from 0 to 255.
    if message.startswith("timeout expired") or message.endswith("(exit code: -1)"):
        message = f"a hook hangs: {message}"
    try:
        with open(_log_path(spec), "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - _MAX_OUTPUT_BYTES))
            output = file.read().decode(errors="replace")
    except OSError:
        output = ""
    return f"{message}: {' '.join(output.split()) or 'it printed nothing'}"


def _log_path(spec: ContainerSpec) -> str:
    return f"{spec.mount_dir}/hooks.log"


def _install_setpriv(target: str, owner: int) -> None:
    source = next(filter(os.path.exists, _SETPRIV), None)
    if source is None:
        raise OSError(errno.ENOENT, "setpriv is not installed; run apt install util-linux")
    with open(source, "rb") as original, open(target, "wb") as copy:
        copy.write(original.read())
    os.chown(target, owner, owner)
    os.chmod(target, 0o500)
    permitted = sum(1 << number for number in _CAPABILITIES.values())
    # Last, because a write or a change of owner removes file capabilities.
    value = struct.pack("<5I", _REVISION_2_EFFECTIVE, permitted, 0, 0, 0)
    os.setxattr(target, "security.capability", value)
