"""What members can reach, and certificates that expire, on real processes."""

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from devcluster.layout import PROJECT, TRUST_DOMAIN
from federation.adapters.etcd import connect_etcd
from federation.config import Config
from intertie.base.clock import SystemClock
from intertie.errors import IntertieError
from intertie.identity.ca_files import load_authority
from intertie.identity.load import load
from intertie.model.states import TaskState
from intertie.model.units import DAY_MS
from intertie.sdk.client import Client
from intertie.sdk.contexts import load_contexts
from serverlib.config import load as load_config
from serverlib.etcd.channels import EtcdLimits, Tls, read_tls
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import WriteKey
from tests.support.cluster import RealCluster, User, connect, make_cluster
from tests.support.pki import FederationPki, Forgery
from tests.support.waiting import WAIT_TIMEOUT_S, eventually

ROOT = Path(__file__).parents[2]
REGION = "suzhou-core"
TTL_MS = 20_000


def pki_of(cluster: RealCluster, path: Path) -> FederationPki:
    regions = {REGION: load_authority(cluster.layout.regional_ca(REGION), TRUST_DOMAIN, REGION)}
    return FederationPki(
        path, load_authority(cluster.layout.ca, TRUST_DOMAIN), regions, SystemClock()
    )


async def test_no_member_can_write_to_etcd(cluster: RealCluster) -> None:
    layout = cluster.layout
    assert "[etcd]" not in layout.config("region").read_text()

    def tls_of(own: Path) -> Tls | None:
        return read_tls(layout.identity("etcd") / "trust.pem", own / "cert.pem", own / "key.pem")

    async def can_write(port: int, tls: Tls | None, timeout_s: float = 2) -> bool:
        client = EtcdClient([f"127.0.0.1:{port}"], tls=tls, limits=EtcdLimits(call_s=timeout_s))
        try:
            await client.txn((), (WriteKey("test/access", b""),), repeatable=True)
        except IntertieError:
            return False
        finally:
            await client.close()
        return True

    client_port, peer_port, _ = cluster.description.etcd
    assert await can_write(client_port, tls_of(layout.identity("etcd-client")), WAIT_TIMEOUT_S)
    operator = layout.operator_identity(REGION, "region")
    members = [None, *map(tls_of, (cluster.identity("region"), operator, layout.identity("user")))]
    attempts = [can_write(port, tls) for port in (client_port, peer_port) for tls in members]
    assert not any(await asyncio.gather(*attempts))


def test_a_replica_refuses_an_etcd_that_members_could_use(cluster: RealCluster) -> None:
    own, file = cluster.layout.identity("federation"), cluster.layout.config("federation")
    for key, name in (("etcd.ca", "trust"), ("etcd.ca", "region-trust"), ("etcd.cert", "cert")):
        config = load_config(Config, file=file, flags=[f"{key}={own / name}.pem"])
        with pytest.raises(IntertieError, match=f"{key}: comes from the federation's CA"):
            connect_etcd(config)
    config = load_config(Config, flags=["state_dir=state", 'etcd.endpoints=["10.0.0.9:2379"]'])
    with pytest.raises(IntertieError, match="requires TLS"):
        connect_etcd(config)


def test_an_operator_cannot_lift_an_administrators_cordon(cluster: RealCluster) -> None:
    contexts = load_contexts(cluster.layout.context_file)
    identity = str(cluster.layout.operator_identity(REGION, "region"))
    operator = replace(contexts.get("dev"), name="operator", identity=identity)
    contexts.with_context(operator, use=False).save()

    def run(context: str, verb: str) -> subprocess.CompletedProcess[str]:
        return cluster.cli("--context", context, "region", verb, REGION, "--reason", "test")

    try:
        assert run("operator", "cordon").returncode == 0
        assert run("dev-admin", "cordon").returncode == 0
        assert "Ask an administrator" in run("operator", "uncordon").stderr
    finally:
        contexts.save()
        assert run("dev-admin", "uncordon").returncode == 0


@pytest.fixture
def own_cluster() -> Iterator[RealCluster]:
    cluster = make_cluster(agents=1)
    try:
        cluster.up(1)
        yield cluster
    finally:
        cluster.end()


async def follow_past_expiry(cluster: RealCluster, user: User, path: Path) -> None:
    """Wait for a task and follow its log with a certificate that expires while the task runs."""
    release = cluster.layout.root / "certificate-expired"
    task = await user.submit(f"echo one; until [ -e {release} ]; do sleep 0.2; done; echo two")
    run = await user.wait_running(task)
    identity = pki_of(cluster, path).directory(f"project/{PROJECT}/brief", life_ms=TTL_MS)
    expiry_ms = load(identity, TRUST_DOMAIN).identity.not_after_ms
    endpoint = replace(
        load_contexts(cluster.layout.context_file).get("dev").federation(), identity=identity
    )
    async with Client(endpoint) as client, asyncio.TaskGroup() as group:
        waited = group.create_task(User(client).wait(task, 120))
        log = group.create_task(User(client).logs(task, follow=True))
        await eventually(lambda: SystemClock().now().utc_ms > expiry_ms + 2_000, 60, 0.2)
        assert (await user.wait_running(task)).token == run.token
        release.touch()
    assert waited.result().state is TaskState.SUCCEEDED
    assert log.result() == b"one\ntwo\n"


@pytest.mark.heavy
async def test_services_survive_renewal_and_start_with_long_certificates(
    own_cluster: RealCluster, tmp_path: Path
) -> None:
    cluster, layout = own_cluster, own_cluster.layout
    pki = pki_of(cluster, tmp_path)
    (agent,) = cluster.description.agents
    long_lived = Forgery(
        [f"spiffe://{TRUST_DOMAIN}/federation/fed-1"],
        [f"federation.{TRUST_DOMAIN}"],
        expires_in_ms=200 * DAY_MS,
    )
    cluster.crash("federation")
    shutil.copytree(pki.forge(long_lived), layout.identity("federation"), dirs_exist_ok=True)
    etcd_ca = load_authority(layout.etcd_ca, f"etcd.{TRUST_DOMAIN}")
    etcd_pki = replace(pki, root=etcd_ca)
    etcd_pki.directory("federation/client", life_ms=2 * TTL_MS, path=layout.identity("etcd-client"))
    cluster.start("federation")
    etcd_pki.directory("federation/client", path=layout.identity("etcd-client"))
    for name in ("region", agent):
        cluster.crash(name)
        pki.shorten(cluster.identity(name), 2 * TTL_MS)
        cluster.start(name)
    expiry_ms = SystemClock().now().utc_ms + 2 * TTL_MS
    async with connect(cluster) as user:
        await eventually(lambda: SystemClock().now().utc_ms > expiry_ms - TTL_MS, 60, 0.2)
        await follow_past_expiry(cluster, user, tmp_path)
    cluster.crash("etcd")
    cluster.start("etcd")
    listed = cluster.cli("--context", "dev-admin", "admin", "identity", "list")
    assert listed.returncode == 0, listed.stderr


@pytest.mark.heavy
@pytest.mark.skipif(shutil.which("grpcurl") is None, reason="grpcurl is not on PATH")
def test_grpcurl_works_as_documented(own_cluster: RealCluster, tmp_path: Path) -> None:
    cluster = own_cluster
    context = load_contexts(cluster.layout.context_file).get("dev")
    role = ("--role", "client", "--project", "vision", "--name", "ann")
    token = cluster.cli(
        "--context", "dev-admin", "admin", "token", "create", *role, "-o", "name"
    ).stdout
    endpoint = f"127.0.0.1:{cluster.description.join}"
    joined = cluster.cli("join", token.strip(), "--endpoint", endpoint, "--dir", tmp_path / "ann")
    assert joined.returncode == 0, joined.stderr
    blocks = re.findall(
        r"```sh\n(grpcurl .*?)```", (ROOT / "docs/reference/protocol.md").read_text(), re.DOTALL
    )
    variables = {
        "IDENTITY": str(tmp_path / "ann"),
        "FEDERATION": context.endpoint,
        "OPERATOR": str(context.pool().identity),
        "REGION": context.pool().target,
    }
    script = "".join(blocks).replace("scheduler.eu.", f"scheduler.{REGION}.")
    output = subprocess.check_output(
        ["/bin/sh", "-ec", script], env=os.environ | variables, cwd=ROOT, text=True
    )
    assert "project/vision/ann" in output
    assert "nodes/" in output
