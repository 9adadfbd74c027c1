"""A real agent saves and restores chunked files, through the region or directly through S3."""

import errno
import hashlib
import os
import random
import signal
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

import obstore
import pytest

from intertie.formats.run_status import format_status
from intertie.model.chunks import CHUNK_BYTES
from intertie.model.manifest import MAX_BYTES, decode_manifest
from intertie.model.task import CheckpointRef
from serverlib.blobs import uploads
from serverlib.model.agent_session import AgentRunUpdate
from tests.support.edge_agent_harness import Agent, Site, use_store
from tests.support.s3_server import MinioServer, S3Server
from tests.support.waiting import eventually

SIZE = 2 * CHUNK_BYTES + 300_000
DIGEST = hashlib.sha256(random.Random(1).randbytes(SIZE)).hexdigest()
ENTER = 'import hashlib, os, random, time; os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])\n'
WRITE = ENTER + (
    "os.mkdir('new')\n"
    f"with open('new/model', 'wb') as file: file.write(random.Random(1).randbytes({SIZE}))\n"
)
PRINT = ENTER + "print(hashlib.sha256(open('new/model', 'rb').read()).hexdigest())"


async def save(site: Site, code: str = WRITE, start: CheckpointRef | None = None) -> CheckpointRef:
    command = site.python(code, checkpoint_interval_ms=3_600_000, checkpoint=start)
    site.region.send("n1", command)
    assert (await site.region.ended(command)).exit_code == 0
    checkpoint = site.region.record(command).checkpoint
    assert checkpoint is not None
    return checkpoint


async def restore(site: Site, checkpoint: CheckpointRef, code: str = PRINT) -> str:
    command = site.python(code, checkpoint_interval_ms=3_600_000, checkpoint=checkpoint)
    site.region.send("n1", command)
    await site.region.ended(command)
    return (await site.output(command)).decode().strip()


async def test_only_the_changed_chunk_is_sent(site: Site, agent: Agent, tmp_path: Path) -> None:
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path)
    first = await save(site)
    traffic.clear()
    await save(site, ENTER + "with open('new/model', 'r+b') as file: file.write(b'x')", first)
    assert CHUNK_BYTES < traffic["in"] < CHUNK_BYTES + 10_000
    assert SIZE < traffic["out"] < SIZE + 10_000


async def test_a_damaged_chunk_is_deleted_and_the_previous_snapshot_restored(
    site: Site, agent: Agent, tmp_path: Path
) -> None:
    await use_store(site, str(tmp_path / "store"), tmp_path)
    old = await save(site, ENTER + "with open('old', 'w') as file: file.write('1')")
    new = await save(site)
    manifest = decode_manifest(await site.region.blobs.get(new.manifest, MAX_BYTES))
    damaged = list(manifest.blobs)[1]
    with (tmp_path / "store" / damaged[:2] / damaged).open("r+b") as file:
        file.write(b"rot")
    both = CheckpointRef(
        step=2,
        manifest=new.manifest,
        size=SIZE,
        token=new.token,
        committed_ms=1,
        previous=old.snapshots[0],
    )
    assert await restore(site, both, ENTER + "print(*os.listdir())") == "old"
    assert await restore(site, await save(site)) == DIGEST


async def test_a_full_disk_in_the_region_is_reported_until_the_snapshot_is_saved(
    site: Site, agent: Agent
) -> None:
    def reported_error() -> str:
        updates = [each for each in site.region.received if isinstance(each, AgentRunUpdate)]
        return format_status(updates[-1].conditions, None) if updates else ""

    command = site.python(
        WRITE + "time.sleep(600)", checkpoint_interval_ms=100, checkpoint_settle_ms=500
    )
    with patch.object(uploads, "write_all", side_effect=OSError(errno.ENOSPC, "full")):
        site.region.send("n1", command)
        await eventually(lambda: "blob store is full" in reported_error())
    await site.region.committed(command, 1)
    await eventually(lambda: not reported_error())
    site.region.stop_run("n1", command)
    await site.region.ended(command)


async def test_chunks_bypass_the_scheduler_while_the_data_server_can_be_reached(
    site: Site, agent: Agent, tmp_path: Path
) -> None:
    traffic = await use_store(site, str(tmp_path / "store"), tmp_path, has_data_server=True)
    checkpoint = await save(site)
    assert site.region.direct is not None
    server = site.region.direct.server
    os.killpg(server.pid, signal.SIGKILL)
    killed = server.pid
    await eventually(lambda: server.pid not in (0, killed), what="the restart")
    assert await restore(site, checkpoint) == DIGEST
    assert traffic.total() < SIZE // 100

    server.port = 1  # As behind a firewall.
    await save(site, WRITE.replace("Random(1)", "Random(2)"))
    assert traffic["in"] > SIZE


@pytest.fixture(scope="module", params=[S3Server, MinioServer])
def s3(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[S3Server]:
    with request.param(tmp_path_factory.mktemp("s3")) as server, patch.dict(os.environ, server.env):
        yield server


@pytest.mark.heavy
async def test_bytes_bypass_the_region_even_if_urls_expire(
    s3: S3Server, site: Site, agent: Agent, tmp_path: Path
) -> None:
    traffic = await use_store(site, s3.uri(tmp_path.name), tmp_path, has_data_server=True)
    sign, signed = obstore.sign, set[tuple[str, str]]()

    def expire_first(store: object, method: str, key: str, lifetime: timedelta) -> str:
        is_first = (method, key) not in signed and "probe" not in key
        signed.add((method, key))
        url: str = sign(store, method, key, timedelta(0) if is_first else lifetime)  # type: ignore[call-overload]  # passes its arguments on
        return url

    with patch.object(obstore, "sign", expire_first):
        assert await restore(site, await save(site)) == DIGEST
    assert traffic.total() < SIZE // 100
    await eventually(lambda: not s3.keys(f"{tmp_path.name}/scratch"))


@pytest.mark.heavy
async def test_a_node_that_cannot_reach_the_store_uses_the_data_server(
    s3: S3Server, site: Site, agent: Agent, tmp_path: Path
) -> None:
    traffic = await use_store(site, s3.uri(tmp_path.name), tmp_path, has_data_server=True)
    with patch(
        "serverlib.blobs.bucket.BucketRoot.sign_read", return_value="http://127.0.0.1:1/blob"
    ):
        assert await restore(site, await save(site)) == DIGEST
    assert traffic.total() < SIZE // 100
