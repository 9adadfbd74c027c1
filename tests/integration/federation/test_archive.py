"""Archiving closed periods on a real replica, to a directory and to S3."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

from federation.adapters.mirror.rows import ENTRY, TILE, put_entry
from federation.app import Application
from federation.domain.billing.ledger import SETTLEMENT
from federation.domain.rows import GRANT
from federation.server.billing.metering.grants import Grants
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.clock import SystemClock
from intertie.base.interfaces import StoreUnavailableError
from intertie.billing.metering.dsse import StatementKey, StatementSigner
from intertie.billing.metering.log.receipt import check_receipt
from intertie.billing.metering.log.trust import parse_trust
from intertie.billing.pricing.invoice import LogRoot, PeriodClose
from intertie.errors import Reason
from intertie.model.names import SHARDS
from intertie.model.shards import MIRROR_SHARD
from intertie.model.states import Outcome, RunState
from regional.domain import metering_records
from serverlib.blobs.archive import Archive
from serverlib.model.store import ShardCommit, Store
from serverlib.store.charges import open_charge_store
from tests.support.cli_harness import MeteringLog
from tests.support.fakes.region_client import FakeRegion, FakeRun
from tests.support.federation_harness import (
    FederationHarness,
    make_create,
    reason_of,
    refusal_of,
    wait_for_state,
)
from tests.support.go import build_go
from tests.support.s3_server import S3Server
from tests.support.waiting import eventually


@dataclass
class Federation:
    """A replica with one region, and the calls that the tests make."""

    harness: FederationHarness
    replica: Application
    region: FakeRegion
    log: MeteringLog
    closes: int = 0

    @classmethod
    async def start(cls, harness: FederationHarness, url: str) -> "Federation":
        harness.overrides["archive.url"] = url
        replica, log = await harness.start(), MeteringLog()
        public = bytes.fromhex((harness.state / "keys" / "grant.pub").read_text())
        region = harness.region(
            replica.address, log_vkey=log.signer.key.vkey, grant_keys=(StatementKey(public),)
        )
        await region.attach()
        return cls(harness, replica, region, log)

    @property
    def billing(self) -> MeteringServiceStub:
        return MeteringServiceStub(self.harness.channel(self.replica.address, "billing/bob"))

    @property
    def store(self) -> Store:
        assert self.replica._store is not None
        return self.replica._store

    @property
    def signer(self) -> StatementSigner:
        seed = (self.harness.state / "keys" / "grant.key").read_text()
        return StatementSigner.from_seed(bytes.fromhex(seed))

    async def run(self, n: int, *, ends: bool) -> FakeRun:
        tasks = self.harness.tasks(self.replica.address)
        name = (await tasks.CreateTask(make_create(n, labels={"team": "vision"}))).name
        run = await self.region.run_of(name)
        if ends:
            await self.region.report(name, state=RunState.ENDED, outcome=Outcome.SUCCEEDED)
            await wait_for_state(tasks, name, "SUCCEEDED")
        return run

    async def grow(self, size: int) -> None:
        for seq in range(len(self.log.leaves), size):
            self.log.append(metering_records.heartbeat("eu", seq + 1))
        await self.log.publish(self.region.channel)

    async def close(self, size: int) -> None:
        """Record a close that covers exactly `size` entries."""
        self.closes += 1
        close = PeriodClose(
            period="2026-01",
            part=self.closes,
            early=True,
            closed_ms=SystemClock().now().utc_ms,
            logs={"eu": LogRoot(size, "")},
        )
        charges = await open_charge_store(self.replica.config.store_url)

        async def add_close() -> bool:
            with suppress(StoreUnavailableError):  # The replica's rater may write first.
                await charges.add_close(await charges.version(), close)
                return True
            return False

        await eventually(add_close, what="the close")
        await charges.close()

    async def archive(self) -> int:
        (log,) = (await self.billing.ArchiveLogs(pb.ArchiveLogsRequest())).logs
        return int(log.archived_size)

    async def count(self, kind: str) -> int:
        shards = [MIRROR_SHARD] if kind in (ENTRY, TILE) else range(SHARDS)
        return len([row for shard in shards async for row in self.store.scan(shard, kind)])

    async def receipt(self, seq: int) -> bytes:
        request = pb.GetReceiptRequest(origin=self.log.origin, seq=seq)
        return bytes((await self.billing.GetReceipt(request)).receipt)

    async def check_readable(self) -> None:
        pages = self.billing.PullEntries(pb.PullEntriesRequest())
        assert [leaf async for page in pages for leaf in page.entries] == self.log.leaves
        trust = (await self.billing.GetTrustFile(pb.GetTrustFileRequest())).trust.decode()
        for seq in [*range(0, len(self.log.leaves), 85), len(self.log.leaves) - 1]:
            checked = check_receipt(await self.receipt(seq), parse_trust(trust))
            assert checked.record == self.log.leaves[seq]

    def check_with_go(self, program: Path, archive: Path) -> subprocess.CompletedProcess[str]:
        command = [str(program), str(archive / self.log.origin), self.log.signer.key.vkey]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def go_checker(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_go("archive", tmp_path_factory.mktemp("go"))


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    return tmp_path / "archive"


@pytest.fixture
async def federation(harness: FederationHarness, archive: Path) -> Federation:
    return await Federation.start(harness, str(archive))


async def test_pruned_entries_stay_readable_and_go_verifies_the_archive(
    federation: Federation, archive: Path, go_checker: Path
) -> None:
    await federation.grow(400)
    assert await federation.archive() == 0, "nothing is closed"
    assert not archive.exists()
    # The closes end within a tile, on the edge of a tile, and at the end of the log.
    for closed, size in ((300, 400), (512, 768), (900, 900)):
        await federation.grow(size)
        await federation.close(closed)
        assert [await federation.archive(), await federation.archive()] == [closed, closed]
        assert await federation.count(ENTRY) == size - closed
        await federation.check_readable()
        done = federation.check_with_go(go_checker, archive)
        assert done.stdout == f"{federation.log.origin} {size} ok\n", done.stderr
    assert await federation.count(TILE) == 2, "only the right edge of the tree is left"

    await federation.replica.stop()
    federation.replica = await federation.harness.start()
    federation.region.channel = federation.harness.channel(
        federation.replica.address, "eu:scheduler"
    )
    await federation.grow(1_030)
    await federation.check_readable()

    for name in ("tile/entries/001", "tile/0/001"):
        path = archive / federation.log.origin / name
        good = path.read_bytes()
        path.write_bytes(good[:-9] + bytes([good[-9] ^ 1]) + good[-8:])
        assert federation.check_with_go(go_checker, archive).returncode == 1
        seq = 511 if "entries" in name else 510
        assert await reason_of(federation.receipt(seq)) is Reason.LOG_CHANGED
        path.write_bytes(good)


async def test_grants_of_ended_runs_are_pruned_and_served_from_the_archive(
    federation: Federation, archive: Path
) -> None:
    ended, running = await federation.run(1, ends=True), await federation.run(2, ends=False)
    await federation.grow(3)
    request = pb.GetGrantsRequest(sha256=[ended.grant_sha256, running.grant_sha256, "0" * 64])
    before = (await federation.billing.GetGrants(request)).grants
    await federation.close(3)
    await federation.archive()
    assert (await federation.count(GRANT), await federation.count(SETTLEMENT)) == (1, 0)
    after = (await federation.billing.GetGrants(request)).grants
    assert [each.grant for each in after] == [each.grant for each in before]
    assert after[0] == before[0]

    store = Grants(federation.store, federation.signer, SystemClock(), Archive(str(archive)))
    found = await store.find(ended.grant_sha256)
    assert found is not None
    assert found.labels.items() > {("team", "vision"), ("intertie:user", "ann")}, (
        "late usage needs them"
    )

    grants = archive / "grants"
    shutil.copy(grants / f"{running.grant_sha256}.json", grants / f"{ended.grant_sha256}.json")
    assert await reason_of(federation.billing.GetGrants(request)) is Reason.GRANT_INVALID


async def test_nothing_is_pruned_unless_the_archive_has_a_good_copy(
    federation: Federation, archive: Path
) -> None:
    await federation.grow(300)
    await federation.close(300)
    archive.mkdir()
    (archive / "grant.keys").mkdir()  # The run fails after it has copied the log.
    assert await reason_of(federation.archive()) is Reason.STORE_UNAVAILABLE
    assert await federation.count(ENTRY) == 300
    (archive / "grant.keys").rmdir()
    assert await federation.archive() == 300

    await federation.grow(600)
    await federation.close(600)
    moved = archive.rename(archive.with_name("moved"))
    assert "is missing" in (await refusal_of(federation.archive())).message
    moved.rename(archive)

    files = sorted(archive.rglob("*"))
    epoch = (await federation.store.acquire(MIRROR_SHARD)).epoch
    forged = [put_entry(federation.log.origin, 400, b"forged")]
    await federation.store.commit([ShardCommit(MIRROR_SHARD, epoch, 0, forged)])
    assert await reason_of(federation.archive()) is Reason.LOG_CHANGED
    assert (await federation.count(ENTRY), sorted(archive.rglob("*"))) == (300, files)


@pytest.fixture
def s3(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Server]:
    with S3Server(tmp_path / "s3") as server:
        for name, value in server.env.items():
            monkeypatch.setenv(name, value)
        yield server


@pytest.mark.heavy
async def test_archive_in_s3(
    harness: FederationHarness, s3: S3Server, archive: Path, go_checker: Path
) -> None:
    federation = await Federation.start(harness, s3.uri("logs/"))
    run = await federation.run(1, ends=True)
    await federation.grow(700)
    await federation.close(600)
    assert await federation.archive() == 600
    assert (await federation.count(ENTRY), await federation.count(GRANT)) == (100, 0)
    await federation.check_readable()
    request = pb.GetGrantsRequest(sha256=[run.grant_sha256, "0" * 64])
    assert len((await federation.billing.GetGrants(request)).grants) == 1

    for key in s3.keys("logs"):
        path = archive / key.removeprefix("logs/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(s3.get(key))
    assert federation.check_with_go(go_checker, archive).stdout.endswith(" 700 ok\n")

    s3.kill()
    assert await reason_of(federation.receipt(0)) is Reason.STORE_UNAVAILABLE
    assert await reason_of(federation.billing.GetGrants(request)) is Reason.STORE_UNAVAILABLE
    assert await federation.receipt(699), "live records do not depend on the archive"
