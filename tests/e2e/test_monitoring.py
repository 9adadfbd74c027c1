"""A real Prometheus scrapes a cluster that has done some work, and answers the dashboard."""

import asyncio
import math
import re
import shlex
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from devcluster.cluster import StoreChoice
from intertie.base.values import changed
from intertie.model.lending import Quantity
from intertie.model.spec import Accelerators, TaskSpec
from intertie.sdk.pool import PoolClient
from tests.support.cluster import SMALL, RealCluster, User, connect, make_cluster
from tests.support.prometheus import Prometheus, alert_rules, dashboard_queries, prometheus
from tests.support.providers import command_provider
from tests.support.waiting import eventually

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(600)]

HOST = "127.0.0.2"
"""An address at which the default `metrics_host` does not answer."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RealCluster]:
    """Return two replicas, two nodes with 4 GPUs each, and a provider whose pilots crash."""
    cluster, machines = make_cluster(), Path(tempfile.mkdtemp(prefix="it-"))
    try:
        cluster.describe(2, store=StoreChoice(2, "postgres"))
        cluster.simulate_gpus("A100:4")
        for name in cluster.description.servers:
            cluster.change(name, "", metrics_host="0.0.0.0")
        for name in cluster.description.agents:  # One rack in two blocks raises an alarm.
            cluster.change(name, "topology", rack="r1", block=name)
        broken = command_provider(machines, accelerators="H100:8", agent=["false"], max_pilots=1)
        cluster.changes["region"]["providers"] = {"broken": broken}
        backups = cluster.layout.root / "backups"  # Their metrics exist only if they are scheduled.
        backups.mkdir()
        cluster.change("region", "backup", url=str(backups))
        cluster.up()
        yield cluster
    finally:
        cluster.end()
        shutil.rmtree(machines, ignore_errors=True)


@pytest.fixture(scope="module")
def server(cluster: RealCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    described = cluster.description
    jobs = {
        "intertie-federation": [*described.replicas.values()],
        "intertie-region": [described.region],
        "intertie-agent": [*described.agents.values()],
    }
    targets = {job: [f"{HOST}:{each.telemetry}" for each in ports] for job, ports in jobs.items()}
    with prometheus(tmp_path_factory.mktemp("prometheus"), targets) as running:
        yield running


async def _expect(server: Prometheus, expected: Mapping[str, float]) -> None:
    """Wait until the sum of each query's series has the expected value."""

    async def check() -> bool:
        found = {query: await asyncio.to_thread(server.value, query) for query in expected}
        wrong = {query: value for query, value in found.items() if value != expected[query]}
        assert not wrong, str(wrong)
        return True

    await eventually(check, 120, 2)


async def _do_work(cluster: RealCluster, user: User, server: Prometheus) -> None:
    for command in (
        "auth credential create nightly --role project/demo --ttl 48h",
        "bill account create acme",
        "bill account add-package acme '50 EUR' --expires 10d",
        "project update demo --payer acme --monthly-budget '900 EUR'",
    ):
        arguments = shlex.split(command)
        result = await asyncio.to_thread(cluster.cli, "--context", "dev-admin", *arguments)
        assert result.returncode == 0, result.stderr
    assert (await asyncio.to_thread(cluster.cli, "bill", "account", "create", "refused")).returncode

    def sleeper(count: int, model: str) -> TaskSpec:
        resources = changed(SMALL, accelerators=Accelerators(count=count, model=(model,)))
        return changed(user.spec("sleep 600"), resources=resources)

    await user.wait_all([await user.submit(s, attempts=1) for s in ("true", "exit 3")], 120)
    await user.create(sleeper(8, "H100"))
    training = await user.create(sleeper(3, "A100"))
    await user.wait_running(training, 120)
    await _expect(
        server,
        {
            'intertie_federation_tasks{state="RUNNING"}': 1,
            'intertie_region_capacity{resource="devices"}': 8,
            'intertie_region_allocated{resource="devices",origin="guest"}': 3,
            'intertie_region_max_free{resource="devices"}': 4,
            "intertie_region_free_devices": 5,
            # Most of the recent demand needs 3 devices, so it cannot use the single free one.
            "0.2 < intertie_region_fragmented_devices < bool 1": 1,
            'intertie_provider_failures_total{provider="broken"} > bool 0': 1,
            "intertie_provider_healthy": 0,
            "intertie_federation_task_wait_seconds_count": 3,
            "intertie_region_queue_wait_seconds_count": 3,
        },
    )
    async with PoolClient.from_context("dev", config=cluster.layout.context_file) as pool:
        reclaim = await pool.create_reclaim(Quantity(devices=16), "test", deadline_ms=120_000)
        await _expect(server, {'intertie_region_reclaim_seconds_count{result="on_time"}': 1})
        await user.clear()
        await pool.cancel_reclaim(reclaim.name)


async def test_prometheus_sees_the_work_and_answers_every_query(
    cluster: RealCluster, server: Prometheus
) -> None:
    await _expect(server, {"up": 5, "intertie_federation_leader == bool 0": 1})
    async with connect(cluster) as user:
        await _do_work(cluster, user, server)
    in_days = "round(({} - time()) / 86400)".format
    await _expect(
        server,
        {
            'intertie_federation_tasks_ended_total{state="SUCCEEDED"}': 1,
            'intertie_federation_tasks_ended_total{state="FAILED"}': 1,
            'intertie_federation_tasks_ended_total{state="CANCELLED"}': 2,
            'intertie_region_runs_ended_total{outcome="RECLAIMED"}': 1,
            "intertie_region_allocated": 0,
            'intertie_project_spent{project="demo"} > bool 0': 1,
            "intertie_project_budget": 900,
            "round(sum(intertie_account_balance) + sum(intertie_project_spent) - 50, 1e-6)": 0,
            in_days("intertie_account_package_not_after_seconds"): 10,
            in_days("intertie_credential_not_after_seconds"): 2,
            in_days('intertie_ca_not_after_seconds{ca="root"}'): 5 * 3650,
            in_days('intertie_ca_not_after_seconds{ca="issuer",job="intertie-agent"}'): 2 * 1825,
            "intertie_certificate_not_after_seconds > bool time()": 5,
            'ALERTS{alertname="IntertieAlarm",alertstate="firing",kind="topology"}': 1,
            'ALERTS{alertname=~"Intertie(Credential|Package)ExpiresSoon|.*ProviderFailing"}': 3,
            'absent(ALERTS{severity="critical"})': 1,
        },
    )

    def has_data(query: str) -> bool:
        return any(math.isfinite(value) for _, value in server.query(query))

    assert [query for query in dashboard_queries() if not has_data(query)] == []
    expressions = [rule["expr"] for rule in alert_rules()]
    for expression in expressions:
        server.query(expression)  # Fails if real series do not match one to one.
    names = set(re.findall(r"intertie_\w+", " ".join(expressions)))
    # No region here has a partner. test_partner_billing.py checks those metrics.
    names = {name for name in names if not name.startswith("intertie_partner_")}
    assert [name for name in names if not has_data(name)] == []


async def test_a_standby_that_becomes_leader_is_scraped_at_the_same_address(
    cluster: RealCluster, server: Prometheus
) -> None:
    await _expect(server, {"intertie_federation_leader": 1})
    ((labels, _),) = server.query("intertie_federation_leader == 1")
    replicas = cluster.description.replicas.items()
    (leader,) = [n for n, ports in replicas if labels["instance"] == f"{HOST}:{ports.telemetry}"]
    await asyncio.to_thread(cluster.processes.stop, leader)
    await _expect(
        server,
        {
            f'intertie_federation_leader{{instance!="{labels["instance"]}"}}': 1,
            "intertie_federation_region_connected": 1,
            'ALERTS{alertname="IntertieProcessDown"}': 1,
        },
    )
