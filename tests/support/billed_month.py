"""A real federation that has received a generated month from four regions, and a CLI for it."""

import csv
import io
import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from typer.testing import Result

from federation.adapters.keys import load_keys
from federation.adapters.restore.new_generation import start_generation
from federation.config import Config
from federation.domain.rows import DONE
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.clock import SystemClock, SystemIds
from intertie.base.codec import encode
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.observation import RunObservation
from intertie.billing.pricing.invoice import Invoice
from intertie.billing.reports.feed import FeedEvent
from intertie.model.days import day_of
from intertie.model.names import order_of_id, shard_of_id
from intertie.model.states import Outcome, RunState, TaskState
from intertie.model.task import Run, Task
from intertie.model.token import Token
from serverlib.config import load
from serverlib.model.store import Put, ShardCommit, Store
from serverlib.store.open import open_store
from tests.support.cli_harness import BackgroundLoop, CliHarness
from tests.support.federation_harness import FederationHarness, make_spec
from tests.support.feed import assert_adds_up
from tests.support.month import DAY_MS, DOMAIN, MINUTE_MS, Month, Tamper
from tests.support.pki import federation_pki
from tests.support.waiting import eventually

BILLING = "billing/bob"
READER = "billing-reader/erp"
TEAMS = ("=1+1", "+cmd|' /C calc'!A0", 'a, "b"', "@研究")
SETTLEMENT = {
    "settlement.fee_percent": "7.5",
    "settlement.regions.eu": "north",
    "settlement.payers.acme": "north",
    "settlement.payers.beta": "us",
}


class HostileLabels(Month):
    """A month in which some labels are spreadsheet formulas."""

    def observation(self, n: int) -> RunObservation:
        labels = {"team": TEAMS[n % 5 - 1]} if n % 5 else {}
        return replace(super().observation(n), labels=labels)


def last_month(tamper: Tamper = lambda _, bodies: bodies, tasks: int = 48) -> Month:
    """Return the previous month, whose tasks are still within their retention."""
    now_ms = SystemClock().now().utc_ms
    period = month_of(now_ms - int(day_of(now_ms)[-2:]) * DAY_MS)
    return HostileLabels(period=period, tasks=tasks, minutes=7, tamper=tamper)


@dataclass
class BilledMonth:
    """Use `billed_month` to create one."""

    month: Month
    servers: FederationHarness
    harness: CliHarness

    async def load(self) -> None:
        """Store the month's grants, tariffs and tasks before the federation starts."""
        config = load(Config, flags=self.servers.flags(), environment={})
        self.month.signer = load_keys(config.keys, DOMAIN, SystemIds()).statements
        store = open_store(config.store_url)
        await self.month.load(store)
        for digest, observed in self.month.observations.items():
            await self._store_task(store, digest, observed)
        await store.close()

    async def _store_task(self, store: Store, digest: str, observed: RunObservation) -> None:
        grant, end_ms = observed.grant, observed.until_ms
        run = Run(
            n=1,
            token=Token.parse("1-1.1"),
            region=grant.region,
            state=RunState.ENDED,
            outcome=Outcome.SUCCEEDED,
            ended_ms=end_ms,
            useful_ms=self.month.minutes * MINUTE_MS,
            grant_sha256=digest,
        )
        task = Task(
            project=grant.project,
            id=grant.task,
            spec=make_spec(),
            state=TaskState.SUCCEEDED,
            runs=(run,),
            ended_ms=end_ms,
        )
        put = Put(DONE, task.id, encode(task), task.project, order_of_id(task.id))
        head = await store.acquire(shard := shard_of_id(task.id))
        await store.commit([ShardCommit(shard, head.epoch, head.last_seq, [put])])

    async def start(self) -> None:
        """Start or restart the federation, and attach the regions."""
        await self.servers.close()
        self.servers = replace(self.servers, channels=[], applications=[], regions=[])
        address = self.harness.port = (await self.servers.start()).address
        for region in self.month.regions:
            key = self.month.log_signer(region).key.vkey
            await self.servers.region(address, region, log_vkey=key).attach()

    def scheduler(self, region: str) -> MeteringServiceStub:
        return MeteringServiceStub(self.servers.channel(self.harness.port, f"{region}:scheduler"))

    async def publish(self) -> None:
        for region in self.month.regions:
            await self.month.publish(region, self.scheduler(region))

    def bill(self, *arguments: str, identity: str = BILLING) -> str:
        """Run `intertie bill ... --month MONTH` and return its output."""
        return self.harness.ok("bill", *arguments, "--month", self.month.period, identity=identity)

    def rows(self, *arguments: str, identity: str = BILLING) -> list[dict[str, str]]:
        """Run a report with `-o csv` and parse it."""
        text = self.bill(*arguments, "-o", "csv", identity=identity)
        return list(csv.DictReader(io.StringIO(text.removeprefix("\ufeff"))))

    def close_month(self) -> None:
        self.harness.ok("bill", "close", self.month.period, identity=BILLING)

    async def back_up(self, path: Path) -> None:
        """Copy the state. `path` is that of `billed_month`."""
        await self.servers.close()
        shutil.copytree(path / "state", path / "backup")
        await self.start()

    async def restore(self, path: Path, *, new_generation: bool = True) -> None:
        """Go back to the state of `back_up`."""
        clock = SystemClock()
        await self.servers.close()
        shutil.rmtree(path / "state")
        shutil.copytree(path / "backup", path / "state")
        if new_generation:
            await self.start_generation(path)
            second = clock.now().utc_ms // 1000
            await eventually(lambda: clock.now().utc_ms // 1000 > second, what="the next second")
        else:
            await self.start()

    async def start_generation(self, path: Path) -> None:
        """Declare that the store was restored."""
        await self.servers.close()
        store = open_store(f"sqlite:///{path}/state/store.sqlite")
        await start_generation(store, SystemClock(), "root", "test")
        await store.close()
        await self.start()

    def read_feed(self, path: Path, *arguments: str, identity: str = READER) -> Result:
        """Run `intertie bill feed` into feed.jsonl of a directory."""
        path.mkdir(exist_ok=True)
        files = (f"--cursor={path}/feed.cursor", f"--out={path}/feed.jsonl")
        return self.harness.cli("bill", "feed", *files, *arguments, identity=identity)

    def feed(self, path: Path, *arguments: str, identity: str = READER) -> list[FeedEvent]:
        """Continue the copy of the feed in a directory, and return all of its events."""
        result = self.read_feed(path, *arguments, identity=identity)
        assert result.exit_code == 0, result.stderr
        return [json.loads(line) for line in (path / "feed.jsonl").read_text().splitlines()]

    def invoices(self) -> list[Invoice]:
        async def pull() -> list[Invoice]:
            async with self.harness.client(READER) as client:
                return [each async for each, _ in client.metering.invoices()]

        return self.harness.background.run(pull())

    def assert_feed_adds_up(self, path: Path) -> None:
        """Continue the copy of the feed, and compare it with all invoices."""
        assert_adds_up(self.feed(path), self.invoices())
        self.harness.ok("bill", "verify", str(path / "feed.jsonl"), identity=READER)


@contextmanager
def billed_month(month: Month, path: Path, background: BackgroundLoop) -> Iterator[BilledMonth]:
    """Run a federation to which the regions have published their logs. The month is still open."""
    pki = federation_pki(path / "pki", regions=month.regions)
    pki.directory("federation/r1", path=path / "identity-r1")
    servers = FederationHarness(pki, path / "state", dict(SETTLEMENT))
    billed = BilledMonth(month, servers, CliHarness(pki, path, background))
    try:
        for step in (billed.load, billed.start, billed.publish):
            background.run(step())
        for payer in month.payers:
            billed.harness.ok("project", "create", payer, identity="admin/root")
        yield billed
    finally:
        background.run(billed.servers.close())
        billed.harness.commands.shutdown()
