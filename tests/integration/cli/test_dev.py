"""`intertie dev` with real processes: a failed start, its continuation, and a restart."""

import os
import shutil
import signal
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from typer.testing import CliRunner, Result

from devcluster import configs
from devcluster.cluster import Cluster, supervisor_pids
from devcluster.layout import REGION, TRUST_DOMAIN, describe
from intertie.base.clock import SystemClock
from intertie.base.values import changed
from intertie.cli.app import app
from intertie.errors import Exit
from intertie.identity.authority import new_key
from intertie.identity.ca_files import load_authority
from intertie.identity.issue import issue
from intertie.identity.load import load, write_identity
from intertie.model.units import DAY_MS
from intertie.sdk.membership.config_file import edit_config, read_config
from serverlib.etcd.channels import read_tls
from serverlib.etcd.client import EtcdClient
from serverlib.etcd.interface import WriteKey

KEY = "intertie-test/kept"


def dev(*arguments: str) -> Result:
    return CliRunner().invoke(app, ["dev", *arguments])


def up(cluster: Cluster, *options: str) -> Result:
    return dev("up", "--state", str(cluster.layout.root), *options)


def pids(cluster: Cluster) -> dict[str, int]:
    return {name: process.pid for name, process in cluster.processes.alive().items()}


def etcd(cluster: Cluster) -> EtcdClient:
    identity = cluster.layout.identity("etcd-client")
    files = (identity / name for name in ("trust.pem", "cert.pem", "key.pem"))
    return EtcdClient([f"127.0.0.1:{cluster.description.etcd[0]}"], tls=read_tls(*files))


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A stopped cluster. The path is short because it contains the supervisor's socket."""
    root = Path(tempfile.mkdtemp(prefix="it-"))
    root.chmod(0o711)
    cluster = Cluster(root)
    yield cluster
    if cluster.layout.description_file.exists():
        supervisors = [pid for name in cluster.names for pid in supervisor_pids(root / name)]
        cluster.down()
        for pid in supervisors:
            if Path(f"/proc/{pid}").exists():
                os.kill(pid, signal.SIGKILL)
    shutil.rmtree(root, ignore_errors=True)


@pytest.mark.heavy
async def test_dev_up_continues_after_failure_and_keeps_etcd_data(
    cluster: Cluster,
) -> None:
    with socket.socket() as taken, socket.socket() as other_program:
        cluster.layout.save(describe(1))
        other_program.bind(("127.0.0.1", cluster.description.federation.telemetry))
        other_program.listen()
        taken.bind(("127.0.0.1", cluster.description.region.grpc))
        taken.listen()
        failed = up(cluster)
    assert failed.exit_code == Exit.UNAVAILABLE, failed.output
    assert failed.stderr.startswith("error: region exited during startup")
    assert "PORT_IN_USE" in failed.stderr or "in use" in failed.stderr
    assert "remedy: The other processes keep running" in failed.stderr
    half = pids(cluster)
    assert set(half) == {"etcd", "renewal", "federation"}

    continued = up(cluster)
    assert continued.exit_code == 0, continued.output
    whole = pids(cluster)
    assert half.items() <= whole.items(), "running processes were not restarted"
    assert set(whole) == set(cluster.names)
    assert ("Note:" in continued.stdout) == bool(configs.isolation_warning())

    other = up(cluster, "--agents", "3")
    assert other.exit_code == Exit.CONFLICT, other.output
    assert "contains a federation with 1 agents, not 3" in other.stderr
    assert pids(cluster) == whole

    client = etcd(cluster)
    await client.txn((), (WriteKey(KEY, b"kept"),))
    await client.close()
    assert dev("down", "--state", str(cluster.layout.root)).exit_code == 0
    assert pids(cluster) == {}
    assert up(cluster, "--agents", "1").exit_code == 0
    client = etcd(cluster)
    entry = await client.get(KEY)
    await client.close()
    assert entry is not None
    assert entry.value == b"kept"


def arrange_as_in_0_7(cluster: Cluster) -> None:
    """Move the files to where a release without joining had them."""
    layout = cluster.layout
    joined = layout.joined(REGION)
    (joined / "ca").rename(layout.root / "ca" / REGION)
    (joined / "identity").rename(layout.identity("region"))
    (joined / "operator").rename(layout.identity("operator"))
    (joined / "agent-1" / "identity").rename(layout.identity("agent-1"))
    shutil.rmtree(joined.parent)
    for file in (layout.config("agent-1"), layout.generated("agent-1")):
        edit_config(file, {"renew": False})


def expire(directory: Path, ca_directory: Path) -> None:
    identity = load(directory, TRUST_DOMAIN).identity
    assert identity.spiffe_id is not None
    ca = load_authority(ca_directory, TRUST_DOMAIN, identity.region)
    now, key = SystemClock().now(), new_key()
    long_ago = changed(now, utc_ms=now.utc_ms - 100 * DAY_MS)
    write_identity(directory, key, issue(ca, identity.spiffe_id, key.public_key(), long_ago))


@pytest.mark.heavy
def test_members_join_and_those_of_0_7_start_without_joining(cluster: Cluster) -> None:
    layout = cluster.layout
    assert up(cluster, "--agents", "1").exit_code == 0
    written_by_join = read_config(layout.joined(REGION) / "agent-1" / "config.toml")
    for key in ("node", "region", "scheduler", "identity_dir", "renew"):
        assert read_config(layout.config("agent-1"))[key] == written_by_join[key]
    cluster.down()

    expire(cluster.identity("agent-1"), layout.regional_ca(REGION))
    after_a_pause = up(cluster)
    assert after_a_pause.exit_code == 0, after_a_pause.output
    cluster.down()

    arrange_as_in_0_7(cluster)
    expire(layout.identity("admin"), layout.ca)
    for name in ("operator", "agent-1"):
        expire(layout.identity(name), layout.regional_ca(REGION))
    again = up(cluster)
    assert again.exit_code == 0, again.output
    assert not layout.joined(REGION).exists()
