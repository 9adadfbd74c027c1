"""A restored disk equals the program's disk at one instant, whatever the program does."""

from itertools import accumulate
from operator import xor
from pathlib import Path

import pytest

from intertie.model.task import CheckpointRef
from tests.support.edge_agent_harness import Agent, Site

PROGRAM = (Path(__file__).parents[2] / "data/checkpoints/random_writer.py").read_text()
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.heavy) for seed in range(1, 6))]


@pytest.mark.parametrize("seed", SEEDS)
async def test_every_snapshot_restores_a_state_that_the_program_had(
    site: Site, agent: Agent, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.staging.checkpoints._THAWED_FACTOR", 1)
    upload = await site.region.blobs.put(b"uploaded")
    fields = site.files(("upload", upload, 8, 0o644)) | {"has_checkpoint_section": True}
    timing = {"checkpoint_interval_ms": 50, "checkpoint_settle_ms": 25}
    writer = site.python(f"import sys; sys.argv.append('{seed}')\n{PROGRAM}", **fields, **timing)
    site.region.send("n1", writer)
    await site.region.committed(writer, 4)
    agent.directory(writer).joinpath("scratch", "end").touch()
    lines = (await site.output(writer)).splitlines()
    states = list(accumulate((frozenset(line.split()) for line in lines), xor))
    offers = {offer.step: offer for offer in site.region.record(writer).offers}
    restored = []
    for step, offer in offers.items():
        ref = CheckpointRef(
            step=step, manifest=offer.manifest, size=offer.size, token=offer.token, committed_ms=1
        )
        reader = site.python(PROGRAM, checkpoint=ref, **fields)
        site.region.send("n1", reader)
        restored.append(frozenset((await site.output(reader)).split()))
        difference = min((state ^ restored[-1] for state in states), key=len)
        assert not difference, f"snapshot {step} and the nearest state: {sorted(difference)}"
    assert restored[-1] == states[-1]
    assert len(set(restored)) > 3
