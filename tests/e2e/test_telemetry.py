"""Every process serves documented metrics, health checks and gRPC reflection."""

import asyncio
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from prometheus_client.parser import text_string_to_metric_families

from devcluster.layout import REGION, TRUST_DOMAIN
from intertie.base.clock import SystemClock
from intertie.identity.load import load
from intertie.identity.spiffe import federation_dns_name, parse, region_trust_domain
from intertie.transport.channel import open_channel
from intertie.transport.credentials import channel_credentials
from tests.support.cluster import RealCluster, User
from tests.support.waiting import WAIT_TIMEOUT_S

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "metrics.md"
FOREIGN = ("process_", "python_")
"""Metric families that prometheus_client adds."""


def documented() -> set[str]:
    return set(re.findall(r"^\| `(\w+)` \|", PAGE.read_text(encoding="utf-8"), re.MULTILINE))


def fetch(port: int, path: str) -> str:
    with urlopen(f"http://127.0.0.1:{port}/{path}", timeout=WAIT_TIMEOUT_S) as answer:
        assert answer.status == 200
        return str(answer.read().decode())


def ports(cluster: RealCluster) -> dict[str, int]:
    description = cluster.description
    agents = {name: ports.telemetry for name, ports in description.agents.items()}
    return agents | {
        "federation": description.federation.telemetry,
        "region": description.region.telemetry,
    }


async def test_every_metric_of_every_process_is_documented(
    user: User, cluster: RealCluster
) -> None:
    await user.wait(await user.submit("true"))
    names = documented()
    assert names
    for process, port in ports(cluster).items():
        text = await asyncio.to_thread(fetch, port, "metrics")
        families = {
            f"{family.name}_total" if family.type == "counter" else family.name
            for family in text_string_to_metric_families(text)
            if not family.name.startswith(FOREIGN)
        }
        created = {name for name in families if name.endswith("_created")}
        assert families - created <= names, f"{process}: {families - created - names}"
        assert "intertie_build_info" in families, process
        assert "intertie_certificate_not_after_seconds" in families, process


async def test_every_process_reports_healthy(cluster: RealCluster) -> None:
    for port in ports(cluster).values():
        assert await asyncio.to_thread(fetch, port, "healthz")


SERVED = {
    "federation": {
        "intertie.api.federation.v1.TaskService",
        "intertie.api.federation.v1.FederationSessionService",
        "intertie.api.metering.v1.MeteringService",
    },
    "region": {
        "intertie.api.agent.v1.AgentSessionService",
        "intertie.api.regional.v1.PoolService",
    },
}


@pytest.mark.parametrize("server", sorted(SERVED))
async def test_servers_answer_health_checks_and_reflection(
    cluster: RealCluster, server: str
) -> None:
    name, user, port = {
        "federation": (
            federation_dns_name(TRUST_DOMAIN),
            cluster.layout.identity("user"),
            cluster.description.federation.grpc,
        ),
        "region": (
            parse(
                f"spiffe://{region_trust_domain(REGION, TRUST_DOMAIN)}/scheduler", TRUST_DOMAIN
            ).dns_name,
            cluster.layout.operator_identity(REGION, "region"),
            cluster.description.region.grpc,
        ),
    }[server]
    credentials = channel_credentials(load(user, TRUST_DOMAIN), name)
    channel = open_channel(f"127.0.0.1:{port}", name, credentials, SystemClock())
    async with channel:
        health = health_pb2_grpc.HealthStub(channel)
        answer = await health.Check(health_pb2.HealthCheckRequest(), timeout=WAIT_TIMEOUT_S)
        assert answer.status == health_pb2.HealthCheckResponse.SERVING
        assert await _services(channel) >= SERVED[server]


async def _services(channel: grpc.aio.Channel) -> set[str]:
    stub = reflection_pb2_grpc.ServerReflectionStub(channel)

    def check() -> Iterator[Any]:
        yield reflection_pb2.ServerReflectionRequest(list_services="")

    call = stub.ServerReflectionInfo(check(), timeout=WAIT_TIMEOUT_S)
    async for answer in call:
        return {service.name for service in answer.list_services_response.service}
    raise AssertionError("reflection did not answer")
