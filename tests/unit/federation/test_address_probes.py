"""The probes of advertised addresses."""

from pathlib import Path

import grpc.aio
import pytest

from federation.server.region import probes as module
from federation.server.region.probes import AddressProbes, tls_probe
from federation.server.region.sessions import RegionSessions
from intertie.base.clock import SystemClock
from intertie.identity.load import IdentityDirectory
from intertie.identity.spiffe import Role
from intertie.model.gateway import Gateway
from intertie.transport.connection_errors import (
    CLOSED_IN_HANDSHAKE,
    ConnectionCause,
    connection_cause,
)
from intertie.transport.versions import PROTOCOL_MAX
from serverlib.model.federation_session import RegionHello
from serverlib.rpc.beacon_echo import BeaconServer
from tests.support.pki import federation_pki
from tests.support.waiting import eventually


async def test_conditions_follow_the_ports_and_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "POLL_S", 0.01)
    monkeypatch.setattr(module, "CONFIRM_S", 0.01)
    causes = {"eu:1": connection_cause("Connection refused"), "eu:2": CLOSED_IN_HANDSHAKE}

    async def probe(_region: str, address: str, _trust_pem: str) -> ConnectionCause | None:
        return causes.get(address)

    def results(reader: Role = Role.ADMIN) -> list[tuple[str, bool]]:
        return [(each.have, each.passed) for each in probes.conditions("eu", reader)]

    beacon = BeaconServer(SystemClock(), "127.0.0.1:0", 400)
    await beacon.start()
    address = f"127.0.0.1:{beacon.port}"
    sessions = RegionSessions()
    gateway = Gateway(address="eu:1", trust_pem="-", service_address="eu:2")
    hello = RegionHello(
        region="eu",
        jurisdiction="DE",
        incarnation="1",
        software="",
        protocol_min=PROTOCOL_MAX,
        protocol_max=PROTOCOL_MAX,
        gateway=gateway,
        beacon=address,
    )
    session = sessions.open(hello)
    session.is_welcomed = True
    probes = AddressProbes(sessions, probe, interval_s=0.01)
    probes.start()
    try:
        expected = [("eu:1: connection refused", False), ("eu:2: reachable", True)]
        await eventually(lambda: results() == [*expected, (f"{address}: reachable", True)])
        await beacon.stop()
        await eventually(lambda: results() == [*expected, (f"{address}: no answer", False)])
        assert probes.is_gateway_down("eu")
        for reader in (Role.OPERATOR, Role.PROJECT):
            assert results(reader)[0] == ("eu:1: not reachable", False), "the cause maps a network"

        causes.clear()
        await eventually(lambda: not probes.is_gateway_down("eu"))

        sessions.remove(session)
        await eventually(lambda: not results())
    finally:
        await probes.stop()
        await beacon.stop()


async def test_probe_presents_the_renewed_certificate(tmp_path: Path) -> None:
    an_hour_ago = SystemClock(-3_600_000)
    pki = federation_pki(tmp_path, clock=an_hour_ago)
    region = pki.identity("eu:scheduler").current
    path = pki.directory("federation/r1", life_ms=60_000)
    probe = tls_probe(IdentityDirectory(path, pki.trust_domain))
    pairs = [(region.key_pem, region.cert_pem)]
    credentials = grpc.ssl_server_credentials(pairs, region.trust_pem, require_client_auth=True)
    server = grpc.aio.server()
    address = f"127.0.0.1:{server.add_secure_port('127.0.0.1:0', credentials)}"
    await server.start()
    try:
        assert await probe("eu", address, region.region_trust_pem.decode()) is not None
        pki.directory("federation/r1", clock=SystemClock(), path=path)
        assert await probe("eu", address, region.region_trust_pem.decode()) is None
    finally:
        await server.stop(None)
