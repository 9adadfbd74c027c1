"""The server of a gang's shared directories admits only that gang's ranks."""

import socket
import ssl
import tempfile
from contextlib import ExitStack

from edge_agent.drivers.sharing import gang_identity
from edge_agent.sharing import relay
from edge_agent.sharing.server import DirectoryServer
from edge_agent.sharing.settings import SharingSettings
from intertie.base.programs import program
from tests.support.waiting import eventually_sync

IDENTITY = gang_identity("key", "10.0.0.1:30000")
SFTP_INIT = bytes.fromhex("00000005 01 00000003")
SFTP_VERSION = 2


def gets_sftp(address: tuple[str, int], context: ssl.SSLContext) -> bool:
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # An attacker accepts any server.
    try:
        with context.wrap_socket(socket.create_connection(address, 30)) as connection:
            connection.sendall(relay.HELLO.pack(1, 0) + SFTP_INIT)
            return connection.recv(1) == relay.WELCOME and connection.recv(5)[4] == SFTP_VERSION
    except OSError:
        return False


def test_strangers_get_nothing_and_keep_no_rank_out() -> None:
    settings = SharingSettings(0, 2, ["/"], program("sftp-server"), IDENTITY, 0)
    others = (gang_identity("other", "10.0.0.1:30000"), gang_identity("key", "10.0.0.1:30001"))
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = listener.getsockname()
        gate = stack.enter_context(tempfile.TemporaryFile())
        server = DirectoryServer(settings, listener, gate.fileno())
        for _ in range(50):
            stack.enter_context(socket.create_connection(address))
        assert not gets_sftp(address, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
        for other in others:
            assert not gets_sftp(address, relay.tls_context(other, is_server=False))
        assert not server.is_done(is_stopping=False)
        assert gets_sftp(address, relay.tls_context(IDENTITY, is_server=False))
        eventually_sync(lambda: server.is_done(is_stopping=False), what="the rank's departure")
        assert not gets_sftp(address, relay.tls_context(IDENTITY, is_server=False))
