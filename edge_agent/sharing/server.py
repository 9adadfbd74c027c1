"""The helper of rank 0: start one sftp-server for each rank and directory."""

import os
import socket
import ssl
import struct
import subprocess
import threading
import time
from contextlib import suppress
from functools import partial

from edge_agent.sharing import relay
from edge_agent.sharing.served_session import ServedSession
from edge_agent.sharing.settings import SETUP_ENDED, SharingSettings, SharingStatus

_MAX_STRANGERS = 32
_STOP_LINK_TIMEOUT_S = 10
_POLL_S = 0.05


class DirectoryServer:
    """Serves on `listener`. The agent deletes the file of `gate_fd` when the disk is restored."""

    def __init__(self, settings: SharingSettings, listener: socket.socket, gate_fd: int) -> None:
        self._settings = settings
        self._context = relay.tls_context(settings.identity_pem, is_server=True)
        self._gate_fd = gate_fd
        self._is_restored = threading.Event()
        self._ranks_after_setup: set[int] = set()
        self._has_unfinished_rank = False
        self._lock = threading.Lock()
        self._strangers: list[socket.socket] = []
        self._arrived: dict[tuple[int, int], socket.socket] = {}
        self._left: set[tuple[int, int]] = set()
        self._check_restored()
        threading.Thread(target=self._accept, args=(listener,), daemon=True).start()

    def status(self) -> SharingStatus:
        """Return the current status. The caller polls it."""
        self._check_restored()
        have_setups_ended = len(self._ranks_after_setup) == self._settings.nodes - 1
        return SharingStatus(
            have_setups_ended=have_setups_ended,
            has_unfinished_rank=self._has_unfinished_rank,
        )

    def is_done(self, *, is_stopping: bool) -> bool:
        """Return whether all ranks have left. A stop does not wait for those that never came."""
        if is_stopping:
            return not self._is_restored.is_set() or len(self._left) == len(self._arrived)
        return len(self._left) == (self._settings.nodes - 1) * len(self._settings.directories)

    def on_stop(self) -> None:
        """Do not spend the whole notice on a rank whose node is gone."""
        with self._lock:
            for connection in self._arrived.values():
                with suppress(OSError):  # It has left.
                    relay.set_link_timeout(connection, _STOP_LINK_TIMEOUT_S)

    def _check_restored(self) -> None:
        if not os.fstat(self._gate_fd).st_nlink:
            self._is_restored.set()

    def _on_lookup(self, rank: int, path: bytes) -> None:
        if path.endswith(SETUP_ENDED.encode()):
            self._ranks_after_setup.add(rank)
            self._is_restored.wait()

    def _accept(self, listener: socket.socket) -> None:
        """Drop the oldest unfinished handshake, so that idle strangers keep no rank out."""
        expected = (self._settings.nodes - 1) * len(self._settings.directories)
        while len(self._arrived) < expected:
            try:
                connection = self._context.wrap_socket(
                    listener.accept()[0], server_side=True, do_handshake_on_connect=False
                )
                with self._lock, suppress(OSError):
                    self._strangers.append(connection)
                    if len(self._strangers) > expected + _MAX_STRANGERS:
                        socket.socket.shutdown(self._strangers.pop(0), socket.SHUT_RDWR)
                threading.Thread(target=self._serve, args=(connection,)).start()
            except OSError, RuntimeError:
                time.sleep(_POLL_S)
        listener.close()

    def _serve(self, connection: ssl.SSLSocket) -> None:
        with connection:
            session = self._admit(connection)
            if session is not None:
                with suppress(OSError, EOFError):
                    connection.sendall(relay.WELCOME)
                    self._run_sftp_server(connection, rank=session[0])
                self._left.add(session)

    def _admit(self, connection: ssl.SSLSocket) -> tuple[int, int] | None:
        """Return the rank and the directory of a client that has the key. Each comes only once."""
        rank = 0
        index = 0
        with suppress(OSError, struct.error):
            connection.settimeout(relay.CONNECT_TIMEOUT_S)
            connection.do_handshake()
            rank, index = relay.HELLO.unpack(connection.recv(relay.HELLO.size))
        is_known = 0 < rank < self._settings.nodes and index < len(self._settings.directories)
        with self._lock:
            if connection in self._strangers:
                self._strangers.remove(connection)
            if not is_known or (rank, index) in self._arrived:
                return None
            self._arrived[rank, index] = connection
        return rank, index

    def _run_sftp_server(self, connection: socket.socket, rank: int) -> None:
        ours, theirs = relay.local_pair()
        with theirs:
            # The rank has applied its own umask. SIGXFSZ stays ignored, so only the write fails.
            process = subprocess.Popen(
                [self._settings.program],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                umask=0,
                restore_signals=False,
            )
        with process, ours:
            session = ServedSession(connection, ours, partial(self._on_lookup, rank))
            try:
                session.run()
            finally:
                if not session.has_succeeded:
                    self._has_unfinished_rank = True
