"""A role counts only from its own issuer: all issuers, roles and ports, over real TLS (ADR 11)."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from itertools import compress
from pathlib import Path

import grpc
import grpc.aio
import httpx
import pytest
from cryptography import x509

from intertie.identity.authority import (
    Authority,
    create_intermediate,
    create_regional,
    create_root,
    region_issuer,
    region_trust_pem,
)
from intertie.identity.load import load, load_tls_key
from intertie.identity.rotation import rotate_region, rotate_root
from serverlib.rpc.layers.identity import ON_BEHALF_KEY
from tests.support.pki import FederationPki, Forgery
from tests.support.regional_harness import RegionHarness
from tests.support.serving import Site

USER = "project/vision/ann"
CENTRAL = {"federation/r2", "admin/a", USER, "billing/b", "witness/w"}
EU = {"eu:scheduler", "eu:operator/o", "eu:node/n1"}
US = {"us:scheduler", "us:operator/o", "us:node/n1"}
FEDERATION = "federation.intertie.example"
SCHEDULER = "scheduler.eu.intertie.example"

OF_ROOT = {"federation": CENTRAL, "gateway": CENTRAL, "services": {USER}}
OF_EU = {"federation": EU, "region": EU, "gateway": EU, "data": EU, "node": {"eu:scheduler"}}
ACCEPTED: dict[str, dict[str, set[str]]] = {
    "root": OF_ROOT,
    "signer": OF_ROOT,
    "rotated root": OF_ROOT,
    "eu": OF_EU,
    "rotated eu": OF_EU,
    "us": {"federation": US, "gateway": US, "data": US, "services": {"us:scheduler"}},
    # The federation certifies the CAs of regions, so only eu itself can tell this one from its own.
    "second eu": {"federation": EU},
    "regions root": {},
    "root, posing as eu": {},
    "root, through a node's key": {},
    "us, posing as the root": {},
    "another federation": {},
}
"""The identities that each port accepts, by issuer. All other combinations are refused."""


def issuer_named(name: str, pki: FederationPki) -> Authority:
    root, now = pki.root, pki.clock.now()
    if name == "root, through a node's key":
        return node_as_ca(pki)
    issuers = {
        **pki.regions,
        "root": root,
        "signer": create_intermediate(root, now),
        "rotated root": create_intermediate(rotate_root(root, now), now),
        "rotated eu": rotate_region(pki.regions["eu"], now),
        "second eu": create_regional(root, "eu", now),
        "regions root": replace(region_issuer(root), region_issuer=root),
        "root, posing as eu": create_regional(replace(root, region_issuer=root), "eu", now),
        "us, posing as the root": root_under(pki.regions["us"], pki),
        "another federation": create_root(pki.trust_domain, now),
    }
    return issuers[name]


def node_as_ca(pki: FederationPki) -> Authority:
    """Return a node's key as a CA under the root. Its chain also has the node's own certificate."""
    node = load(pki.directory("eu:node/n2"), pki.trust_domain)
    key = load_tls_key(Path(), node.key_pem)
    ca = create_regional(replace(pki.root, region_issuer=pki.root), "eu", pki.clock.now(), key=key)
    return replace(ca, chain=(*x509.load_pem_x509_certificates(node.cert_pem), *ca.chain))


def root_under(region: Authority, pki: FederationPki) -> Authority:
    """Return a CA that a region has certified, with the name of the federation's signer."""
    as_root = replace(region, region=None, root=region.cert, region_issuer=region)
    return replace(create_intermediate(as_root, pki.clock.now()), root=region.root)


async def grpc_accepts(
    address: str, name: str, anchor: bytes, client: Path, metadata: tuple[tuple[str, str], ...] = ()
) -> bool:
    key, chain = ((client / file).read_bytes() for file in ("key.pem", "cert.pem"))
    credentials = grpc.ssl_channel_credentials(anchor, key, chain)
    options = [("grpc.ssl_target_name_override", name), ("grpc.enable_http_proxy", 0)]
    async with grpc.aio.secure_channel(address, credentials, options) as channel:
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = channel.unary_unary("/grpc.health.v1.Health/Check")
        try:
            await call(b"", metadata=metadata)
        except grpc.aio.AioRpcError:
            return False
    return True


async def data_server_accepts(port: int, client: Path) -> bool:
    """Return whether it answers a request, which it then refuses for its missing ticket."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    tls.load_cert_chain(client / "cert.pem", client / "key.pem")
    async with httpx.AsyncClient(verify=tls, trust_env=False, timeout=60) as http:
        try:
            await http.get(f"https://127.0.0.1:{port}/x")
        except (httpx.TransportError, ssl.SSLError):
            return False
    return True


async def proxy_accepts(site: Site, url: str, client: Path) -> bool:
    """Return whether a request without an API key reaches the replica of a service."""
    async with httpx.AsyncClient(verify=site.tls(client), trust_env=False, timeout=60) as http:
        try:
            answer = await http.get(url, headers={"intertie-replica": "replica-0"})
        except (httpx.TransportError, ssl.SSLError):
            return False
    return answer.is_success


@pytest.fixture
async def site(harness: RegionHarness, tmp_path: Path) -> AsyncIterator[Site]:
    """The HAProxy processes of eu and its node, with a service for which us forwards requests."""
    async with AsyncExitStack() as stack:
        eu, us = (Site(stack, harness.pki, tmp_path, region) for region in ("eu", "us"))
        await eu.load(us, sources=("us",), peers=())
        await eu.add_replica()
        yield eu


async def test_each_port_accepts_a_role_only_from_its_own_issuer(
    harness: RegionHarness, site: Site
) -> None:
    pki = harness.pki
    harness.overrides["gateway.listen"] = "127.0.0.1:0"
    harness.federation.regions_trust_pem = region_trust_pem(pki.root).decode()
    region = await harness.start()
    await harness.wait_connected()
    gateway = harness.federation.hellos[-1].gateway
    assert gateway is not None
    assert region.data is not None
    assert await region.data.direct.server.is_ready()
    eu = region_trust_pem(pki.regions["eu"])
    federation = harness.federation_address
    ports: dict[str, Callable[[Path], Awaitable[bool]]] = {
        "federation": partial(grpc_accepts, federation, FEDERATION, pki.root.trust_pem),
        "region": partial(grpc_accepts, harness.address, SCHEDULER, eu),
        "gateway": partial(grpc_accepts, gateway.address, SCHEDULER, eu),
        "data": partial(data_server_accepts, region.data.direct.server.port),
        "services": partial(proxy_accepts, site, f"https://{site.address}/vision/inspect/"),
        "node": partial(proxy_accepts, site, f"https://{site.node_address}/"),
    }

    accepted: dict[str, dict[str, set[str]]] = {name: {} for name in ACCEPTED}
    for name in ACCEPTED:
        issuer = issuer_named(name, pki)
        for role in CENTRAL | EU | US:
            client = pki.forge(Forgery([str(pki.spiffe_id(role))]), issuer)
            answers = await asyncio.gather(*(accepts(client) for accepts in ports.values()))
            for port in compress(ports, answers):
                accepted[name].setdefault(port, set()).add(role)
    assert accepted == ACCEPTED


async def test_a_region_cannot_pass_for_a_user_of_a_service(
    harness: RegionHarness, site: Site
) -> None:
    """HAProxy reads the issuer's name, and finds the user's ID anywhere in a certificate."""
    pki = harness.pki
    forgery = Forgery([str(pki.spiffe_id("us:node/n1"))], common_name=str(pki.spiffe_id(USER)))
    for issuer in ("us", "us, posing as the root"):
        client = pki.forge(forgery, issuer_named(issuer, pki))
        assert not await proxy_accepts(site, f"https://{site.address}/vision/inspect/", client)


async def test_a_replica_cannot_act_for_an_operator_in_its_region(harness: RegionHarness) -> None:
    pki = harness.pki
    await harness.start()
    replica = pki.directory("federation/r2")
    metadata = ((ON_BEHALF_KEY, str(pki.spiffe_id("eu:operator/o"))),)
    root, eu = pki.root.trust_pem, region_trust_pem(pki.regions["eu"])
    assert await grpc_accepts(harness.federation_address, FEDERATION, root, replica, metadata)
    assert not await grpc_accepts(harness.address, SCHEDULER, eu, replica, metadata)
