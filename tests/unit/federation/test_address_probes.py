"""The probes of advertised addresses."""

import pytest

from federation.server.region import probes as module
from federation.server.region.probes import AddressProbes
from federation.server.region.sessions import RegionSessions
from intertie.identity.spiffe import Role
from intertie.model.federation_session import RegionHello
from intertie.model.gateway import Gateway
from intertie.transport.connection_errors import (
    CLOSED_IN_HANDSHAKE,
    ConnectionCause,
    connection_cause,
)
from intertie.transport.versions import PROTOCOL_MAX
from tests.support.waiting import eventually


async def test_conditions_follow_the_ports_and_the_session(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "POLL_S", 0.01)
    monkeypatch.setattr(module, "CONFIRM_S", 0.01)
    causes = {"eu:1": connection_cause("Connection refused"), "eu:2": CLOSED_IN_HANDSHAKE}

    async def probe(_region: str, address: str, _trust_pem: str) -> ConnectionCause | None:
        return causes.get(address)

    def results(reader: Role = Role.ADMIN) -> list[tuple[str, bool]]:
        return [(each.have, each.passed) for each in probes.conditions("eu", reader)]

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
    )
    session = sessions.open(hello)
    session.is_welcomed = True
    probes = AddressProbes(sessions, probe, interval_s=0.01)
    probes.start()
    try:
        expected = [("eu:1: connection refused", False), ("eu:2: reachable", True)]
        await eventually(lambda: results() == expected)
        assert probes.is_gateway_down("eu")
        for reader in (Role.OPERATOR, Role.PROJECT):
            assert results(reader)[0] == ("eu:1: not reachable", False), "the cause maps a network"

        causes.clear()
        await eventually(lambda: not probes.is_gateway_down("eu"))

        sessions.remove(session)
        await eventually(lambda: not results())
    finally:
        await probes.stop()
