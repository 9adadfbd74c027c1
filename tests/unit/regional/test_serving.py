"""What a gateway accepts from the federation and its peers, and how long it holds a stop."""

import asyncio
import socket
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.formats.policy_file import load_policy
from intertie.identity.authority import region_trust_pem
from intertie.model.gateway import Gateway
from intertie.model.spec import Residency
from intertie.model.states import Outcome
from intertie.model.token import Epoch, Token
from regional.adapters.serving.addresses import Addresses
from regional.adapters.serving.drain import ReplicaDrains
from regional.adapters.serving.node_ports import NodePorts
from regional.adapters.serving.routes import StoredRoutes
from regional.domain.effects import ToNode
from regional.domain.serving import permitted_routes, split_grace
from serverlib.haproxy.config import plain
from serverlib.model.agent_session import StopRun
from serverlib.model.service_routes import ServicePeer, ServiceRoute, ServiceRoutes
from tests.support.examples import EXAMPLES
from tests.support.pki import federation_pki
from tests.support.waiting import eventually

CAMPUS = "CN/CN-JS/suzhou-park"
PLACES = {"core": CAMPUS, "guian": "CN/CN-GZ", "frankfurt": "DE/DE-HE"}
ROUTE = ServiceRoute(project="vision", name="inspect", peers=tuple(PLACES), sources=tuple(PLACES))


@pytest.mark.parametrize(
    ("residency", "banned", "peers", "sources"),
    [
        (Residency(), (), tuple(PLACES), tuple(PLACES)),
        (Residency(), ("guian",), ("core", "frankfurt"), ("core", "frankfurt")),
        (Residency(within=("contracted",)), (), ("core", "guian"), tuple(PLACES)),
        (Residency(data_class="personal"), (), ("core", "guian"), ("core", "guian")),
        (Residency(data_class="campus"), (), ("core",), ("core",)),
        (Residency(within=("EU",)), (), ("frankfurt",), ()),
    ],
)
def test_the_region_checks_the_peers_that_the_federation_names(
    residency: Residency, banned: tuple[str, ...], peers: tuple[str, ...], sources: tuple[str, ...]
) -> None:
    gateway = Gateway(address="", trust_pem="")
    routes = ServiceRoutes(
        routes=(changed(ROUTE, residency=residency),),
        peers=tuple(ServicePeer(region=r, gateway=gateway, jurisdiction=PLACES[r]) for r in PLACES),
    )
    policy = load_policy(EXAMPLES / "policy.yaml")

    [route] = permitted_routes(routes, policy, CAMPUS, "2026-01-01", banned)

    assert (route.peers, route.sources) == (peers, sources)


def test_a_node_port_is_reported_only_after_lasting_failures() -> None:
    ports = NodePorts()

    def after(check_status: str, *seconds: int) -> list[str]:
        for second in seconds:
            ports.observe("n1", "10.0.0.1:7176", check_status, second * 10**9)
        return [condition.have for condition in ports.conditions(["n1"])]

    assert after("L4CON", 0, 1, 500) == [], "two replicas whose proxy was still starting"
    assert after("L4TOUT", 505, 510) == ["10.0.0.1:7176: no answer"]
    assert after("L7STS", 511) == []


def test_invalid_routes_and_peers_are_left_out_and_the_rest_is_saved(tmp_path: Path) -> None:
    pem = region_trust_pem(federation_pki(tmp_path, regions=["eu"]).regions["eu"]).decode()
    gateway = Gateway(address="", trust_pem=pem, service_address="eu.example:7444")
    good = ServicePeer(region="eu", gateway=gateway)
    addresses = ("unix@/run/x:1", "a:1\nprogram x", "a:1 verify none", "$HOME:1", "a:0", "a:99999")
    peers = (
        *(changed(good, gateway=changed(gateway, service_address=a)) for a in addresses),
        *(changed(good, gateway=changed(gateway, trust_pem=text)) for text in ("", "é", pem[:99])),
        changed(good, region="../eu"),
    )
    routes = (
        changed(ROUTE, name="a\nbackend b"),
        changed(ROUTE, project="a b"),
        changed(ROUTE, key_sha256s=("\nvision/inspect:anonymous",)),
    )
    message = ServiceRoutes(routes=(*routes, ROUTE), peers=(*peers, good))
    StoredRoutes(tmp_path).update(message, "root")

    restarted = StoredRoutes(tmp_path)
    restarted.load()

    assert restarted.current == ServiceRoutes(routes=(ROUTE,), peers=(good,))
    assert restarted.regions_trust_pem == "root"


@pytest.mark.parametrize("text", ["a\n", "a\rb", "a; b", "a # b", '"', "'", "a\\", "${HOME}", "{"])
def test_a_template_prints_nothing_that_could_end_its_line_or_command(text: str) -> None:
    with pytest.raises(ValueError, match="cannot be part"):
        plain(text)


def test_an_update_waits_for_a_long_response() -> None:
    assert split_grace(Outcome.CANCELLED, 10_000, 300_000) == (300_000, 310_000)
    assert split_grace(Outcome.RECLAIMED, 10_000, 300_000) == (9_000, 10_000)


@pytest.mark.parametrize("outcome", [Outcome.RECLAIMED, Outcome.CANCELLED])
async def test_a_drain_is_part_of_the_grace_period_of_a_reclaim(outcome: Outcome) -> None:
    sent: asyncio.Queue[ToNode] = asyncio.Queue()
    drains = ReplicaDrains(sent.put_nowait)
    for notice_ms in (600_000, 40):  # The second request shortens the first.
        token = Token(Epoch(1, 1), 1)
        stop = StopRun(task="t", token=token, outcome=outcome, reason="", notice_ms=notice_ms)
        drains.defer("r", ToNode(node="n", session_id=1, message=stop), stop, 300_000)
    assert sent.empty()

    message = (await sent.get()).message

    assert isinstance(message, StopRun)
    assert message.notice_ms < 20
    assert not drains.replicas


async def test_a_malformed_or_slow_host_name_affects_no_other_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    addresses, answer = Addresses(), asyncio.Event()

    async def slow(_host: str, port: int) -> list[tuple[int, tuple[str, int]]]:
        await answer.wait()
        return [(socket.AF_INET, (ip, port)) for ip in ("10.0.0.2", "10.0.0.1")]

    await addresses.refresh("malformed", "a..b", 1)
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", slow)
    await addresses.refresh("slow", "slow.example", 2)
    await addresses.refresh("numeric", "::1", 3)
    assert addresses.known == {"numeric": "[::1]:3"}

    answer.set()
    await eventually(lambda: addresses.known.get("slow") == "10.0.0.1:2")
