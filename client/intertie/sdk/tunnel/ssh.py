"""Host keys and ssh_config(5) entries for SSH into tasks.

The client chooses a task's host key and sends it through the authenticated tunnel. The key is
therefore known before the first login, and stays the same on every node that the task moves to.
"""

import base64
import hmac
import re
import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from intertie.api.federation.v1.debug_service_pb2 import DebugStart
from intertie.base import lookup
from intertie.base.clock import SystemIds
from intertie.errors import IntertieError, invalid
from intertie.identity.files import make_private_directory, write_private
from intertie.model.debug import SSH_USER
from intertie.sdk.tunnel.stream import TaskDialer, TunnelStream

_ALIAS = re.compile(r"[a-z0-9][a-z0-9._-]{0,200}")
_KEY_TYPE = "ssh-ed25519"


async def open_ssh(dialer: TaskDialer, host_key: Ed25519PrivateKey) -> TunnelStream:
    """Start an SSH server for one connection. See `Client.connect_ssh`."""
    pair = host_key.private_bytes_raw() + host_key.public_key().public_bytes_raw()
    stream = await dialer.open(DebugStart(ssh={}))
    with suppress(BrokenPipeError):
        await stream.write(f"{_encode(pair)}\n".encode())
    return stream


def _encode(key: bytes) -> str:
    """Encode a public key as in RFC 8709, section 4. Dropbear stores a key pair likewise."""
    fields = (len(each).to_bytes(4) + each for each in (_KEY_TYPE.encode(), key))
    return base64.b64encode(b"".join(fields)).decode()


class SshFiles:
    """A directory with the entries and host keys of tasks. Its methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.absolute()

    def host_key(self, task: str) -> Ed25519PrivateKey:
        """Return the key for a task. A node that learns it cannot pose as another task."""
        path = self._directory / "secret"
        if not lookup.exists(path):
            make_private_directory(self._directory)
            with suppress(IntertieError):  # Another process was faster.
                write_private(path, SystemIds().token_hex(32).encode(), replace=False)
        seed = hmac.digest(path.read_bytes(), task.encode(), "sha256")
        return Ed25519PrivateKey.from_private_bytes(seed)

    def options(self, task: str, proxy: Sequence[str]) -> list[str]:
        """Pin the key of a task, and return the lines that reach it through a proxy command."""
        public = self.host_key(task).public_key().public_bytes_raw()
        known_hosts = self._directory / f"{public.hex()[:16]}.known_hosts"
        write_private(known_hosts, f"intertie {_KEY_TYPE} {_encode(public)}\n".encode())
        lines = (
            f"User {SSH_USER}",
            f"ProxyCommand {shlex.join(proxy)}",
            "HostKeyAlias intertie",
            f'UserKnownHostsFile "{known_hosts}"',
            "StrictHostKeyChecking yes",
            "UpdateHostKeys no",
            # The node belongs to someone else, so a `Host *` entry must not switch these on.
            "ForwardAgent no",
            "ForwardX11 no",
            # The tunnel has authenticated the user. A node must not get a password or a ticket.
            "PreferredAuthentications none",
            # The tunnel detects a lost peer, and probes would keep an idle workspace running.
            "ServerAliveInterval 0",
        )
        return [line.replace("%", "%%") for line in lines]

    def write_entry(self, alias: str, options: Sequence[str]) -> Path:
        """Write the entry of a host, and return its file. Raises INVALID_FIELD for a bad alias."""
        if not _ALIAS.fullmatch(alias):
            raise invalid("host", "may contain only lower-case letters, digits, '.', '_' and '-'")
        path = self._directory / f"{alias}.conf"
        write_private(path, ("\n    ".join([f"Host {alias}", *options]) + "\n").encode())
        return path

    def leads_elsewhere(self, alias: str, options: Sequence[str]) -> bool:
        """Return whether the host has an entry that pins the key of another task than `options`."""
        path = self._directory / f"{alias}.conf"
        (pin,) = (line for line in options if line.startswith("UserKnownHostsFile"))
        return lookup.exists(path) and pin not in path.read_text(encoding="utf-8")

    def include_in(self, config: Path) -> None:
        """Make an ssh_config file include all entries. They go first, where they always apply."""
        config = config.resolve()  # It may be a link into a repository of dotfiles.
        line = f'Include "{self._directory}/*.conf"'.encode()
        content = config.read_bytes() if lookup.exists(config) else b""
        if line not in content.splitlines():
            make_private_directory(config.parent)
            write_private(config, line + b"\n" + content)
