"""Staging of files and checkpoints, and the failures that prevent a start."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from intertie.model.chunks import CHUNK_BYTES
from intertie.model.inputs import BLOB
from intertie.model.manifest import Manifest, encode_manifest
from intertie.model.run_conditions import ProgressStep, StagingProgress
from intertie.model.spec import DataItem, FileRef
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef
from serverlib.model.evidence import Evidence
from tests.support.edge_agent_harness import Agent, Site
from tests.support.waiting import eventually


async def test_staged_files_keep_modes_and_belong_to_task(site: Site, agent: Agent) -> None:
    script = b"#!/bin/sh\necho script ran; echo more >> data/in.txt; cat data/in.txt\n"
    files = site.files(
        ("run.sh", await site.region.blobs.put(script), len(script), 0o755),
        ("data/in.txt", await site.region.blobs.put(b"line\n"), 5, 0o644),
    )
    command = site.command("./run.sh", **files)
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert await site.output(command) == b"script ran\nline\nmore\n"
    assert RunState.STAGING in site.region.record(command).states


@pytest.mark.parametrize(("cache", "links"), [("9MiB", 2), ("8MiB", 1)])
async def test_a_large_read_only_file_is_a_hard_link_if_it_fits_the_cache(
    site: Site, cache: str, links: int
) -> None:
    await site.agent(directory_cache=cache).up()
    size = CHUNK_BYTES + 1
    digest = await site.region.blobs.put(bytes(size))
    code = "set +e; (chmod u+w w; echo spoiled > w) 2>/dev/null; stat -c '%h %s' w"
    command = site.command(code, shell=True, **site.files(("w", digest, size, 0o444)))
    site.region.send("n1", command)
    assert await site.output(command) == f"{links} {size}\n".encode()


async def test_blob_is_fetched_once_for_many_runs(site: Site, agent: Agent) -> None:
    digest = await site.region.blobs.put(b"shared")
    commands = [site.command("cat", "a", **site.files(("a", digest, 6, 0o644))) for _ in range(5)]
    for command in commands:
        site.region.send("n1", command)
    for command in commands:
        assert await site.output(command) == b"shared"
    await site.region.blobs.delete([digest])
    again = site.command("cat", "a", **site.files(("a", digest, 6, 0o644)))
    site.region.send("n1", again)
    assert await site.output(again) == b"shared"


async def test_missing_blob_ends_run_with_evidence(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true", **site.files(("a", "ab" * 32, 5, 0o644)))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert "ab" * 32 in end.evidence[Evidence.STAGING]
    assert end.boot_ms == 0


async def test_unusable_path_does_not_count_against_the_node(site: Site, agent: Agent) -> None:
    files = site.files(("data", await site.region.blobs.put(b"x"), 1, 0o644))
    tree = encode_manifest(Manifest(files=()))
    uri = f"{BLOB}{await site.region.blobs.put(tree)}/"
    command = site.command("true", data=(DataItem(name="d", uri=uri, size=len(tree)),), **files)
    site.region.send("n1", command)
    assert "is unusable" in (await site.region.ended(command)).evidence[Evidence.STAGING_USER]


async def test_checkpoint_is_restored_before_start(site: Site, agent: Agent) -> None:
    state = await site.region.blobs.put(b"state of step 7")
    manifest = Manifest(files=(FileRef(path="model/a.npz", sha256=state, size=15, mode=0o600),))
    command = site.command(
        'cat "$INTERTIE_CHECKPOINT_DIR/model/a.npz"; touch "$INTERTIE_CHECKPOINT_DIR/x"',
        shell=True,
    )
    ref = CheckpointRef(
        step=7,
        manifest=await site.region.blobs.put(encode_manifest(manifest)),
        size=15,
        token=command.token,
        committed_ms=1,
    )
    command = site.command(
        *command.execution.command, shell=True, checkpoint=ref, checkpoint_interval_ms=1_000
    )
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.exit_code == 0
    assert end.resumed_step == 7
    assert set(site.region.restores) == {(command.task, ref.manifest)}
    assert await site.output(command) == b"state of step 7"


async def test_run_can_be_stopped_during_staging(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true", **site.files(("a", "cd" * 32, 5, 0o644)))
    site.block_blob("cd" * 32)
    site.region.send("n1", command)
    await site.region.reported(command, RunState.STAGING)
    site.region.stop_run("n1", command, outcome=Outcome.CANCELLED)
    end = await site.region.ended(command)
    assert Evidence.STOPPED in end.evidence
    assert RunState.RUNNING not in site.region.record(command).states


async def test_a_fetch_by_the_region_is_reported_as_a_number(
    site: Site, agent: Agent, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fetch_half(*_: object) -> AsyncIterator[int]:
        yield 5
        await asyncio.Event().wait()

    monkeypatch.setattr("serverlib.blobs.service.BlobCaller.fetch", fetch_half)
    command = site.command("/bin/true", **site.files(("a", "cd" * 32, 10, 0o644)))
    site.region.send("n1", command)
    expected = StagingProgress(ProgressStep.FETCHING, done_bytes=5)
    await eventually(lambda: expected in [u.progress for u in site.region.record(command).updates])


async def test_residency_violation_is_rejected(site: Site, agent: Agent) -> None:
    command = site.command("/bin/true", within=("FR",))
    site.region.send("n1", command)
    end = await site.region.ended(command)
    assert end.outcome is Outcome.REJECTED
    assert "FR" in end.evidence[Evidence.RESIDENCY]
    assert RunState.RUNNING not in site.region.record(command).states


async def test_cache_respects_size_limit(site: Site) -> None:
    agent = site.agent(cache="100KiB")
    await agent.up()
    await site.region.attached("n1")
    for number in range(4):
        blob = bytes([number]) * 40_000
        digest = await site.region.blobs.put(blob)
        command = site.command("/bin/true", **site.files(("a", digest, 40_000, 0o644)))
        site.region.send("n1", command)
        await site.region.ended(command)
    cached = [path for path in agent.live.directories.cache.rglob("*") if path.is_file()]
    assert await eventually(lambda: sum(path.stat().st_size for path in cached) <= 102_400)


async def test_a_run_does_not_start_without_its_checkpoint(site: Site, agent: Agent) -> None:
    command = site.command('ls "$INTERTIE_CHECKPOINT_DIR"', shell=True)
    ref = CheckpointRef(step=7, manifest="ab" * 32, size=15, token=command.token, committed_ms=1)
    command = site.command(
        *command.execution.command, shell=True, checkpoint=ref, checkpoint_interval_ms=1_000
    )
    site.region.send("n1", command)
    ended = await site.region.ended(command)
    assert "snapshot 7 could not be restored" in ended.evidence[Evidence.CHECKPOINT]
    assert not ended.started_ms
