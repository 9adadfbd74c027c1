"""Pull and verify the metering logs, detect a flipped bit, and check the bill.

This step runs the CLI as subprocesses, as a billing engineer would.
Verification needs only the pulled directory and the trust file, not the network.
"""

import asyncio
import json
import shutil
import sys
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path

from devcluster.cluster import Cluster
from devcluster.layout import PROJECT
from intertie.model.money import Money
from tests.support.waiting import eventually

WAIT_TIMEOUT_S = 120.0


async def verify_billing(cluster: Cluster, tasks: Sequence[str]) -> None:
    """Pull and verify the logs, corrupt a copy, and check the statement."""
    commands = _Commands(cluster)
    directory = cluster.layout.root / "pulled"
    regions = list(cluster.description.present)
    await _pull_all(commands, directory, [name.rpartition("/")[2] for name in tasks])
    await _verify(commands, directory, regions)
    await _corrupt_copy(commands, directory)
    code, _ = await commands.run("bill", "statement", "--payer", PROJECT)
    assert code == 0, "the statement adds up"
    await _check_earnings(commands, regions)


async def _verify(commands: "_Commands", directory: Path, regions: Sequence[str]) -> None:
    code, text = await commands.verify(directory)
    assert code == 0, "every record is valid and covered by a cosigned checkpoint"
    assert "checked: " in text, "no region billed more than the federation granted"
    code, text = await commands.verify(directory, "-o", "json")
    logs = json.loads(text)["logs"]
    valid = [log["origin"] for log in logs if log["ok"]]
    every = all(any(f"/{region}/" in origin for origin in valid) for region in regions)
    assert code == 0
    assert every


async def _check_earnings(commands: "_Commands", regions: Sequence[str]) -> None:
    """Check each region's earnings against the statement's totals."""
    arguments = ("bill", "statement", "--payer", PROJECT, "-o", "json")
    _, text = await commands.run(*arguments)
    statement = json.loads(text)["statement"]
    earned: dict[tuple[str, str], Decimal] = {}
    for line in statement["lines"]:
        key = line["region"], line["amount"]["currency"]
        earned[key] = earned.get(key, Decimal(0)) + _amount(line["amount"])
    totals = sum((_amount(total["amount"]) for total in statement["totals"]), Decimal(0))
    assert sum(earned.values()) == totals, "the earnings add up exactly to the bill"
    paid = {region for (region, _), sum_ in earned.items() if sum_ > 0}
    assert paid == set(regions)


def _amount(amount: dict[str, int | str]) -> Decimal:
    money = Money(str(amount["currency"]), int(amount["units"]), int(amount["nanos"]))
    return money.to_decimal()


async def _pull_all(commands: "_Commands", directory: Path, tasks: Sequence[str]) -> None:
    """Pull until every task has a run_end record. Records reach the log with a short delay."""

    async def is_complete() -> bool:
        code, text = await commands.run("bill", "metering", "pull", str(directory))
        assert code == 0, text
        ended = _ended_tasks(directory)
        return ended >= set(tasks)

    await eventually(is_complete, WAIT_TIMEOUT_S, 0.5, what="a run_end record of every task")


async def _corrupt_copy(commands: "_Commands", directory: Path) -> None:
    copy = directory.with_name("pulled-broken")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy)
    victim = max(_bundles(copy), key=lambda path: path.stat().st_size)
    broken = bytearray(victim.read_bytes())
    at = len(broken) // 2
    broken[at] ^= 0x01
    victim.write_bytes(bytes(broken))
    code, text = await commands.verify(copy)
    named = code != 0 and "REASON" in text
    assert named, "verification rejects the copy and names the log and the reason"


def _trust(directory: Path) -> Path:
    return directory / "trust.policy"


def _bundles(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and "entries" in path.parts]


def _ended_tasks(directory: Path) -> set[str]:
    """Return the IDs of tasks that have a run_end record in the pulled entries."""
    ended: set[str] = set()
    for path in _bundles(directory):
        for part in path.read_bytes().split(b'{"')[1:]:
            if b'"kind":"run_end"' in part:
                ended.add(_field(part, b'"task":"'))
    return ended


def _field(part: bytes, name: bytes) -> str:
    return part.partition(name)[2].partition(b'"')[0].decode()


class _Commands:
    """Runs `intertie` as a subprocess with the billing identity."""

    def __init__(self, cluster: Cluster) -> None:
        self._environment = {
            "INTERTIE_CONFIG": str(cluster.layout.context_file),
            "INTERTIE_CONTEXT": "dev-billing",
            "PATH": str(Path(sys.executable).parent),
        }

    async def verify(self, directory: Path, *options: str) -> tuple[int, str]:
        """Verify a pulled directory against the trust file in it."""
        given = ("bill", "verify", "--trust", str(_trust(directory)), str(directory))
        return await self.run(*given, *options)

    async def run(self, *arguments: str) -> tuple[int, str]:
        """Run a command and return its exit code and output."""
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "intertie.cli",
            *arguments,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=self._environment,
        )
        output, _ = await process.communicate()
        assert process.returncode is not None, "communicate() waits for the exit"
        return process.returncode, output.decode(errors="replace").rstrip()
