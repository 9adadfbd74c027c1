"""The region asks each federation only about its own data, and waits for no silent partner."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from unittest.mock import AsyncMock, Mock

import pytest

from intertie.api.federation.v1.status_service_pb2 import StorageReport
from intertie.api.federation.v1.task_service_pb2 import StoredRun, StoredRunStatus
from intertie.errors import IntertieError, Reason, error
from intertie.model.names import project_of
from intertie.model.storage import STORAGE_STREAM
from regional.adapters import data_review
from regional.data_plane import DataPlane
from serverlib.blobs.references import Reference, StorageClass
from serverlib.model.federation_session import ReadBytes
from tests.support.blob_table import digest
from tests.support.regional_harness import RegionHarness
from tests.support.waiting import eventually

MIB = 1 << 20
OWN, PARTNERS = "vision", "vision.east"


@dataclass
class Federation:
    """Needs the tasks of its project. Like a real one, it does not need what it does not know."""

    project: str
    is_up: bool = True
    is_answering: asyncio.Event = field(default_factory=asyncio.Event)
    asked: list[StoredRun] = field(default_factory=list)

    async def check_runs(self, runs: Sequence[StoredRun]) -> list[StoredRunStatus]:
        self.asked += runs
        if not self.is_up:
            raise error(Reason.UNREACHABLE, "It is down.")
        await self.is_answering.wait()
        known = (project_of(run.task) == self.project for run in runs)
        return [StoredRunStatus(is_live=each, is_needed=each) for each in known]


@dataclass
class Lender:
    data: DataPlane
    own: Federation
    east: Federation

    async def keep(
        self, project: str, name: str, kind: StorageClass, mib: int = 1, keep_ms: int = -1
    ) -> Reference:
        """Store a reference of the same task in any project. By default it has expired."""
        reference = self.data.references.new(project, "task", name, kind, keep_ms)
        await self.data.references.put(reference, {digest(name.encode()): mib * MIB})
        return reference

    async def stored(self, reference: Reference) -> Reference | None:
        return await self.data.references.get(reference.project, reference.path)

    async def is_renewed(self, reference: Reference) -> bool:
        stored = await self.stored(reference)
        assert stored is not None, "the checkpoint has expired"
        return stored.expires_ms > reference.expires_ms


@pytest.fixture
async def lender(harness: RegionHarness, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Lender]:
    harness.overrides |= {"retention.max_bytes": "100MiB", "blob.gc_interval": "100ms"}
    monkeypatch.setattr(data_review, "PARTNER_ANSWER_S", 0.05)
    region = await harness.start()
    own, east = Federation(OWN), Federation(PARTNERS)
    own.is_answering.set()
    monkeypatch.setattr(region.memberships.own.peers, "check_runs", own.check_runs)
    peers = Mock(check_runs=east.check_runs, claimed_payloads=AsyncMock(return_value=()))
    region.memberships.add(Mock(federation="east", peers=peers))
    await harness.agent()  # Nothing expires until a peer has confirmed the clock.
    await harness.wait_connected()
    assert region.data is not None
    yield Lender(region.data, own, east)
    region.memberships.remove("east")


async def test_each_federation_reviews_its_own_checkpoints_and_waits_for_no_other(
    lender: Lender,
) -> None:
    guests = await lender.keep(PARTNERS, "snapshot/run/1", StorageClass.SNAPSHOT)
    await eventually(lambda: lender.east.asked, what="a question that gets no answer")
    own = await lender.keep(OWN, "snapshot/run/1", StorageClass.SNAPSHOT)
    await eventually(lambda: lender.is_renewed(own))
    lender.east.is_answering.set()
    await eventually(lambda: lender.is_renewed(guests))
    for federation in (lender.own, lender.east):
        assert {project_of(run.task) for run in federation.asked} == {federation.project}


async def test_expired_data_of_a_dead_partner_stays_only_until_the_space_is_needed(
    lender: Lender,
) -> None:
    lender.own.is_up = lender.east.is_up = False
    own = await lender.keep(OWN, "results/1/own", StorageClass.RESULT, 20)
    recent = await lender.keep(PARTNERS, "results/1/own", StorageClass.RESULT, 20, 3_600_000)
    expired = await lender.keep(PARTNERS, "results/2/own", StorageClass.RESULT, 40)
    usage = lender.data.references.usage
    await eventually(lambda: usage[PARTNERS][StorageClass.SPARE] == 40 * MIB)
    await lender.data.space.reserve(lender.data.references.new("eu", "writer", "upload"), 50 * MIB)
    assert [bool(await lender.stored(each)) for each in (own, recent, expired)] == [1, 1, 0]

    lender.east.is_up = True
    lender.east.is_answering.set()
    lender.east.asked.clear()
    await lender.data.losses_of("east").send()
    assert {(run.run, run.lost_item) for run in lender.east.asked} == {(2, "RESULTS")}
    assert not any(run.lost_item for run in lender.own.asked)


@pytest.mark.parametrize("is_answering", [True, False])
async def test_only_a_partner_that_answers_keeps_a_last_disk(
    lender: Lender, is_answering: bool
) -> None:
    if is_answering:
        lender.east.is_answering.set()
    disk = await lender.keep(PARTNERS, "snapshot/run/1", StorageClass.LAST_DISK, 60, 3_600_000)
    write = lender.data.space.reserve(lender.data.references.new("eu", "writer", "up"), 50 * MIB)
    if is_answering:
        with pytest.raises(IntertieError, match="The store is full"):
            await write
    else:
        await write
    assert bool(await lender.stored(disk)) == is_answering


async def test_all_projects_of_a_partner_share_the_limit_of_one(lender: Lender) -> None:
    for project in ("one.east", "two.east"):
        await lender.keep(project, "results/1/own", StorageClass.RESULT, 15, 3_600_000)
    references, space = lender.data.references, lender.data.space
    with pytest.raises(IntertieError, match="that one project may use"):
        await space.reserve(references.new("three.east", "task", "upload"), 11 * MIB)
    await space.reserve(references.new("three.east", "task", "upload"), 10 * MIB)
    await space.reserve(references.new("three", "task", "upload"), 11 * MIB)


async def test_the_own_federation_gets_no_report_of_a_partners_data(
    lender: Lender, harness: RegionHarness
) -> None:
    for project in (OWN, PARTNERS):
        await lender.keep(project, "results/1/own", StorageClass.RESULT, keep_ms=3_600_000)
    request = ReadBytes(
        id=0, task="", run=0, rank=0, stream=STORAGE_STREAM, offset=0, limit=MIB, wait_ms=0
    )
    report = StorageReport.FromString((await harness.federation.read("eu", request)).data)
    assert {each.project for each in (*report.totals, *report.items)} == {OWN}
