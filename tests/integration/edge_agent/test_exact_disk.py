"""A restored disk equals the program's disk at one instant, whatever the program does."""

import os
import re
from itertools import accumulate
from operator import xor
from pathlib import Path

import pytest

from intertie.model.states import Outcome
from intertie.model.task import CheckpointRef
from tests.support.edge_agent_harness import Site

PROGRAM = (Path(__file__).parents[2] / "data/checkpoints/random_writer.py").read_text()
HEAVY = pytest.mark.heavy
AS_ROOT = pytest.mark.skipif(os.geteuid() != 0, reason="only root can mount")
CASES = [
    (0, "files", "disk", 4),
    *(pytest.param(seed, "files", "disk", 4, marks=HEAVY) for seed in range(1, 6)),
    # With few snapshots, the stop comes while the whole one is recent.
    *(pytest.param(seed, "archives", "disk", seed, marks=HEAVY) for seed in (1, 5, 6)),
    *(pytest.param(7, load, "tmpfs", 4, marks=[HEAVY, AS_ROOT]) for load in ("files", "archives")),
]
MAX_LOST_MS = 10_000
"""The bound of docs/reference/checkpoints.md for a short interval."""


async def start_agent(site: Site, medium: str) -> None:
    agent = site.agent()
    if medium == "tmpfs":
        (agent.state / "runs").mkdir(parents=True)
        mount = 'mount -t tmpfs -o mode=755,size=50G none "$0"; exec "$@"'
        agent.spawn(("unshare", "--mount", "sh", "-ec", mount, str(agent.state / "runs")))
    else:
        await agent.up()
    await site.region.attached("n1")


def written_ms(state: frozenset[bytes]) -> int:
    """Return the newest modification time in a state."""
    return max(map(int, re.findall(rb"\d{19}", b" ".join(state)))) // 1_000_000


@pytest.mark.parametrize(("seed", "load", "medium", "snapshots"), CASES)
async def test_every_snapshot_restores_a_state_that_the_program_had(
    site: Site, seed: int, load: str, medium: str, snapshots: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.run_files.checkpoints.snapshotter._THAWED_FACTOR", 1)
    await start_agent(site, medium)
    upload = await site.region.blobs.put(b"uploaded")
    fields = site.files(("upload", upload, 8, 0o644)) | {"has_checkpoint_section": True}
    timing = {"checkpoint_interval_ms": 50, "checkpoint_settle_ms": 25}
    arguments = f"import sys; sys.argv += ['{seed}', '{load}']\n"
    writer = site.python(arguments + PROGRAM, **fields, **timing)
    site.region.send("n1", writer)
    if load == "archives":
        await site.wait_output("n1", writer, b"/5.npz")
    for step in range(1, snapshots + 1):
        await site.region.committed(writer, step)
    site.region.stop_run("n1", writer, outcome=Outcome.RECLAIMED, notice_ms=6_000)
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
    assert len(set(restored)) >= snapshots
    last = offers[max(offers)]
    assert last.has_cut_save == (load == "archives")
    if last.is_torn:  # The next run gets the snapshot before.
        resumed = restored[-2]
        assert not offers[last.step - 1].has_cut_save
        first_lost = states[len(states) - states[::-1].index(resumed)]
        assert written_ms(states[-1]) - written_ms(first_lost) <= MAX_LOST_MS + last.write_ms
