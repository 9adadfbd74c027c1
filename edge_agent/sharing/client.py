"""The helper of any rank but 0: run sshfs for each directory, and connect it to rank 0.

As on a hard NFS mount, a program waits while rank 0 is unreachable. It never sees an empty
directory: if the helper gives up, the supervisor ends the whole rank.
"""

import os
import select
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Sequence
from contextlib import suppress

from edge_agent.sharing import relay
from edge_agent.sharing.dispatcher import Condition, Dispatcher
from edge_agent.sharing.mount_filter import MountFilter
from edge_agent.sharing.mounted_session import MountedSession
from edge_agent.sharing.packets import MAX_READ_BYTES
from edge_agent.sharing.settings import SharingSettings
from edge_agent.supervisor.machine.linux import boot_ns

_RETRY_S = 0.1
_SAVE_GAP_NS = 10**9
"""A save counts as going on for this long after it has begun a file."""
_MAX_SAVE_NS = 120 * 10**9
"""A file that stays open for longer is a log."""
_NO_CACHES = "dir_cache=no,attr_timeout=0,entry_timeout=0,negative_timeout=0"
_LARGEST_WRITES = f"max_write={MAX_READ_BYTES}"
_ANY_LINK = "no_contain_symlinks"
"""A link is resolved in the task's own sandbox. Only newer versions have and need this option."""


class MountedDirectory:
    """One mount. `error` says why its connection is lost, and is empty until then."""

    def __init__(self, settings: SharingSettings, index: int, device_fd: int) -> None:
        self.error = ""
        self._settings = settings
        self._index = index
        self._session: MountedSession | None = None
        self._lock = threading.RLock()
        self._secured: ssl.SSLSocket | None = None
        self._written_ns = 0
        self._waiting: set[bytes | int] = set()
        self._local, theirs = relay.local_pair()
        usage = subprocess.run([settings.program, "-h"], capture_output=True, check=False).stdout
        options = ["passive", _NO_CACHES, _LARGEST_WRITES]
        if _ANY_LINK.encode() in usage:
            options.append(_ANY_LINK)
        filter_end, device = relay.local_pair(socket.SOCK_SEQPACKET)
        self._dispatcher = Dispatcher(device_fd, filter_end)
        paths = (f":{settings.directories[index]}", f"/dev/fd/{device.fileno()}")
        with theirs, device:
            self.sshfs = subprocess.Popen(
                [settings.program, "-f", "-o", ",".join(options), *paths],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                pass_fds=[device.fileno()],
            )

    @property
    def is_connected(self) -> bool:
        """Whether rank 0 has admitted it."""
        return self._session is not None

    def run(
        self,
        connection: socket.socket,
        address: tuple[str, int],
        mounts: Sequence[MountedDirectory],
    ) -> None:
        """Connect, and carry packets until the connection is closed. `mounts` are all of the rank.

        The device stays open after that, so the task waits until the loss is reported.
        """

        def mark_writes() -> Condition:
            conditions = [each.mark_writes() for each in mounts]
            return lambda: all(condition() for condition in conditions)

        try:
            self._secured = self._connect(connection, address)
            session = MountedSession(self._local, self._secured, self._on_rewrite)
            mount = MountFilter(self._dispatcher, session, self._settings.owner, mark_writes)
            self._dispatcher.handle = mount.handle
            self._session = session
            requests, replies = session.directions
            relay.run((replies, self._dispatcher, requests), self._lock)
        except Exception as error:  # noqa: BLE001 - after any failure, the task must not wait for ever
            self.error = f"{address[0]} port {address[1]}: {error}"
        if self._session is not None:
            # Later requests get no answer. They must still reach `is_drained`, which reveals them.
            with suppress(OSError, EOFError):
                relay.run((self._dispatcher,), self._lock)

    def _connect(self, connection: socket.socket, address: tuple[str, int]) -> ssl.SSLSocket:
        # Rank 0 may start later. Linux lets a blocking socket try again after a failure.
        until_ns = boot_ns() + relay.CONNECT_TIMEOUT_S * 10**9
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_SYNCNT, 1)
        while number := connection.connect_ex(address):
            if boot_ns() > until_ns:
                raise OSError(number, os.strerror(number))
            time.sleep(_RETRY_S)
        context = relay.tls_context(self._settings.identity_pem, is_server=False)
        secured = context.wrap_socket(connection.dup(), do_handshake_on_connect=False)
        secured.settimeout(relay.CONNECT_TIMEOUT_S)
        secured.do_handshake()
        secured.sendall(relay.HELLO.pack(self._settings.rank, self._index))
        if secured.recv(1) != relay.WELCOME:
            raise EOFError("it has refused this rank, or has another version")
        return secured

    def report_success(self) -> None:
        """Tell rank 0 that the command has succeeded, as soon as no request is in flight."""
        while self._secured is not None and not self.error:
            with self._lock:
                if self.is_drained():
                    with suppress(OSError):  # Rank 0 may have ended first.
                        self._secured.sendall(relay.SUCCEEDED)
                    return
            time.sleep(_RETRY_S)

    def mark_writes(self) -> Condition:
        """Return a condition: rank 0 has all writes to this mount that have returned by now."""
        session = self._session
        submitted = session.submitted_writes if session else 0
        return lambda: session is None or session.confirmed_writes >= submitted

    def _on_rewrite(self) -> None:
        self._written_ns = boot_ns()

    @property
    def is_saving(self) -> bool:
        """Whether the rank is writing files, other than by appending to them."""
        has_open_save = self._session is not None and self._session.rewritten
        return boot_ns() - self._written_ns < (_MAX_SAVE_NS if has_open_save else _SAVE_GAP_NS)

    @property
    def _pending(self) -> set[bytes | int]:
        return self._session.pending if self._session else set()

    def is_drained(self) -> bool:
        """Return whether rank 0 has all writes that have returned."""
        with self._lock:
            return not self._pending and not select.select([self._local], [], [], 0)[0]

    def is_stalled(self) -> bool:
        """Return whether a request has had no reply since the last call."""
        with self._lock:
            is_waiting = not self._waiting.isdisjoint(self._pending)
            self._waiting = set(self._pending)
        return is_waiting or bool(self.error)
