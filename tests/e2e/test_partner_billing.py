"""Two federations with equal names lend to each other. Each verifies its bill, and hours agree."""

import asyncio
import json
import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from devcluster.admin import ADMIN
from devcluster.layout import PROJECT, REGION
from intertie.base.values import changed
from intertie.model.home_agreement import HomeState
from intertie.model.meters import DEVICE_METER
from intertie.model.spec import Accelerators, Placement
from intertie.model.states import TaskState
from intertie.sdk.client import Client
from serverlib.store.backup.archive import RESTORED
from tests.support.cluster import SMALL, RealCluster, connect, count_metric
from tests.support.partners import LENT_REGION, PARTNER, TwoLabs, two_labs
from tests.support.prometheus import alert_rules
from tests.support.waiting import eventually

BILLING = "dev-billing"


@pytest.fixture
def labs() -> Iterator[TwoLabs]:
    def prepare(cluster: RealCluster) -> None:
        cluster.changes.clear()  # This enables the consoles.
        cluster.describe(1)
        cluster.agents = 1
        cluster.simulate_gpus("H100:2")

    with two_labs(prepare) as started:
        yield started


@dataclass(frozen=True)
class Lab:
    """One federation, and the name that it gives to the other one and to that one's region."""

    cluster: RealCluster
    partner: str
    directory: Path

    async def cli(self, *arguments: str, context: str = "dev") -> str:
        self.directory.mkdir(exist_ok=True)
        done = await asyncio.to_thread(
            self.cluster.cli, "--context", context, *arguments, cwd=self.directory
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    async def json(self, *arguments: str, context: str = "dev") -> Any:
        return json.loads(await self.cli(*arguments, "-o", "json", context=context))

    async def agree_on_home(self) -> None:
        await self.cli("project", "update", PROJECT, "--home", REGION, context=ADMIN)
        await self.cli("pool", "lend", "--add-home", PROJECT, "--reason", "a test")

        async def is_agreed() -> bool:
            homes = (await user.client.get_region(REGION)).homes
            return [each.state for each in homes] == [HomeState.AGREED]

        async with connect(self.cluster) as user:
            await eventually(is_agreed, what="the agreement")

    async def run(self, region: str, devices: int) -> str:
        async with connect(self.cluster) as user:
            spec = user.spec("sleep 1", placement=Placement(only=(region,)))
            resources = changed(SMALL, accelerators=Accelerators(count=devices))
            task = await user.wait(await user.create(changed(spec, resources=resources)))
        assert task.state is TaskState.SUCCEEDED, task.message
        return task.id

    async def records(self, region: str, last_kind: str) -> list[dict[str, Any]]:
        """Return a region's log, once a record of some kind has been cosigned."""
        origin = f"intertie.example/region/{region}/metering"

        async def read() -> list[dict[str, Any]]:
            records = []
            for note in await client.metering.checkpoints():
                name, size, _ = note.decode().split("\n", 2)
                if name == origin:
                    async for leaves in client.metering.entries(origin, 0, int(size)):
                        records += [json.loads(leaf) for leaf in leaves if isinstance(leaf, bytes)]
            return records if any(each["kind"] == last_kind for each in records) else []

        async with Client.from_context(BILLING, config=self.cluster.layout.context_file) as client:
            return await eventually(read, what=f"a cosigned {last_kind} of {region}")

    async def hours(self, column: str) -> Decimal | None:
        rows = (await self.json("bill", "usage", "--by=home", context=BILLING))["rows"]
        assert sum(bool(each["partner"]) for each in rows) == 1, rows
        (row,) = (each for each in rows if each["partner"])
        assert (row["home"], row["partner"]) == (REGION, self.partner)
        return row[column] and Decimal(row[column])

    async def verify_bill(self) -> None:
        (invoice,) = (await self.json("bill", "close", "--early", context=BILLING))["invoices"]
        document = await self.cli("bill", "invoice", invoice["number"], "-ojson", context=BILLING)
        (self.directory / "invoice.json").write_text(document)
        keys = await self.cli("bill", "metering", "trust", "--grant-keys", context=BILLING)
        (self.directory / "grant.keys").write_text(keys)
        for command in (
            "feed --cursor=feed.cursor --out=feed.jsonl",
            "metering pull logs",
            "verify invoice.json --logs=logs",
            "verify feed.jsonl --logs=logs --grant-keys=grant.keys --invoice=invoice.json",
        ):
            await self.cli("bill", *command.split(), context=BILLING)

    async def warnings(self, *options: str) -> set[tuple[str, str]]:
        conditions = (await self.json("status", *options))["conditions"]
        ours = [each for each in conditions if each["subject"].endswith(f"/{self.partner}")]
        assert ours
        assert all(each["passed"] for each in ours), ours
        return {(each["name"], each["have"]) for each in ours if each.get("is_warning")}


def copy_database(source: Path, target: Path) -> None:
    with closing(sqlite3.connect(source)) as old, closing(sqlite3.connect(target)) as new:
        old.backup(new)


async def assert_hours_agree(west: Lab, east: Lab) -> None:
    async def agree() -> bool:
        for lender, borrower in ((west, east), (east, west)):
            lent = await lender.hours("lent_hours")
            assert lent
            assert lent == await borrower.hours("borrowed_hours")
        return True

    await eventually(agree, what="equal hours on both sides")


async def assert_lender_sees_its_earnings(west: Lab, east: Lab) -> None:
    (listed,) = (await west.json("pool", "partner", "list"))["partners"]
    earned = await east.json("bill", "settlement", context=BILLING)
    (row,) = (each for each in earned["rows"] if each["operator"] == LENT_REGION)
    assert listed["owes"] == [f"{row['earnings']} {row['currency']}"]


async def assert_logs_are_separate(lab: Lab, *, at_home: str, borrowed: str) -> None:
    for region, task in ((REGION, at_home), (lab.partner, borrowed)):
        records = [each for each in await lab.records(region, "run_end") if "task" in each]
        names = {(each["region"], each["project"], each["task"]) for each in records}
        assert names == {(region, PROJECT, task)}


def assert_alerts_have_partner_metrics(port: int) -> None:
    expressions = " ".join(rule["expr"] for rule in alert_rules())
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
        exported = re.findall(r"^(intertie_partner_\w+)\{", response.read().decode(), re.MULTILINE)
    assert set(re.findall(r"intertie_partner_\w+", expressions)) <= set(exported)


@pytest.mark.heavy
@pytest.mark.timeout(400)
async def test_each_side_verifies_its_bill_and_the_hours_agree(
    labs: TwoLabs, tmp_path: Path
) -> None:
    west = Lab(labs.lender, PARTNER, tmp_path / "west")
    east = Lab(labs.borrower, LENT_REGION, tmp_path / "east")
    await labs.lend()
    token = await TwoLabs(labs.borrower, labs.lender).invite(PARTNER)
    await east.cli("pool", "partner", "add", LENT_REGION, token)
    state = west.cluster.layout.process("region")
    copy_database(state / "store.sqlite", tmp_path / "backup.sqlite")

    for lab, devices in ((west, 1), (east, 2)):
        await lab.agree_on_home()
        at_home, borrowed = await asyncio.gather(lab.run(REGION, 1), lab.run(lab.partner, devices))
        await assert_logs_are_separate(lab, at_home=at_home, borrowed=borrowed)
    await assert_hours_agree(west, east)
    port = west.cluster.description.region.telemetry
    for origin in ("home", "guest"):
        assert count_metric(port, origin, "runs_ended_total") == 1
    assert count_metric(port, PARTNER, "intertie_partner_attached") == 1
    assert_alerts_have_partner_metrics(port)
    assert f"{PROJECT}.{PARTNER}" in await west.cli("pool", "run", "list")
    policy = tmp_path / "lending.yaml"
    policy.write_text(f"projects: [other.{PARTNER}]\n")
    rehearsal = west.cluster.cli("pool", "lend", policy, "--reason=a test", "--dry-run")
    assert f"{PROJECT}.{PARTNER}" in rehearsal.stdout + rehearsal.stderr
    assert f">{PARTNER}<" in west.cluster.console_page("billing/sharing", "federation_url")

    # A correction and a new key reach only the partner's log.
    lent = await west.hours("lent_hours")
    records = await east.records(LENT_REGION, "run_end")
    seq = next(each["seq"] for each in records if each.get("meter") == DEVICE_METER)
    partner = f"--partner={PARTNER}"
    await west.cli("bill", "metering", "adjust", str(seq), "--by=-36", "--reason=idle", partner)
    await west.cli("bill", "metering", "rotate-key", partner)
    await east.records(LENT_REGION, "key_rotation")
    await east.records(LENT_REGION, "adjustment")
    kinds = {each["kind"] for each in await west.records(REGION, "run_end")}
    assert not kinds & {"adjustment", "key_rotation"}
    assert lent is not None
    lent -= Decimal("0.00001")
    assert await west.hours("lent_hours") == lent

    # Without its region, the report does not know the hours. A restored region recovers them.
    await asyncio.to_thread(west.cluster.processes.stop, "region")
    assert await west.hours("lent_hours") is None
    assert f"{REGION} lent to partners" in west.cluster.cli("bill", "usage", "--by=home").stderr
    await eventually(east.warnings, what="a warning about the lender")
    copy_database(tmp_path / "backup.sqlite", state / "store.sqlite")
    (state / RESTORED).touch()
    await asyncio.to_thread(west.cluster.heal)
    await west.cli("admin", "confirm-restore", "--yes")
    await west.agree_on_home()  # The backup is older than the agreement.
    await assert_hours_agree(west, east)
    await asyncio.gather(west.verify_bill(), east.verify_bill())
    await assert_lender_sees_its_earnings(west, east)

    # A dead partner is only a warning, and its hours outlast it.
    east.cluster.crash("federation")
    remedy = f"intertie pool partner remove {PARTNER} --discard"

    async def names_remedy() -> bool:
        return any(remedy in have for _, have in await west.warnings("--pool"))

    await eventually(names_remedy, what="a warning about the partner")
    assert remedy in west.cluster.console_page("overview", "region_url")
    await west.cli(*remedy.split()[1:], "--yes")
    assert await west.hours("lent_hours") == lent
    assert count_metric(port, PARTNER, "partner_") == 0
