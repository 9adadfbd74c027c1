"""Step: pull and verify the metering logs, detect a flipped bit, and print the bill.

This step runs the CLI as subprocesses, so it shows exactly what a billing engineer would see.
Verification needs only the pulled directory and the trust file, not the network.
"""

import asyncio
import json
import shutil
import sys
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path

from tenacity import AsyncRetrying, RetryError, retry_if_result, stop_after_delay, wait_fixed

from examples.demo.reporter import Reporter
from intertie.devcluster.cluster import Cluster
from intertie.devcluster.layout import PROJECT
from intertie.errors import Reason, error
from intertie.model.money import Money

WAIT_TIMEOUT_S = 120.0
_LOG = "log  "
_VALID = "verdict      ok"
"""The lines of `intertie metering verify` that start a log's report and mark it as valid."""


async def verify_billing(cluster: Cluster, tasks: Sequence[str], reporter: Reporter) -> None:
    """Pull and verify the logs, corrupt a copy, and print the statement and regional totals."""
    commands = _Commands(cluster, reporter)
    directory = cluster.layout.root / "pulled"
    regions = list(cluster.description.present)
    reporter.heading(f"Metering: pull {len(regions)} logs and verify them offline")
    await _pull_all(commands, directory, [name.rpartition("/")[2] for name in tasks])
    await _verify(commands, directory, regions, reporter)
    await _corrupt_copy(commands, directory, reporter)
    reporter.heading("Billing: the statement and each region's earnings")
    code, text = await commands.run("bill", "statement", "--payer", PROJECT)
    reporter.output(text)
    reporter.check(code == 0, "the statement adds up")
    await _show_earnings(commands, regions, reporter)


async def _verify(
    commands: "_Commands", directory: Path, regions: Sequence[str], reporter: Reporter
) -> None:
    code, text = await commands.verify(directory)
    reporter.output(text)
    reporter.check(code == 0, "every record is valid and covered by a cosigned checkpoint")
    reporter.check("checked: " in text, "no region billed more than the federation granted")
    code, text = await commands.verify(directory, "-o", "json")
    logs = json.loads(text)["logs"]
    valid = [log["origin"] for log in logs if log["ok"]]
    every = all(any(f"/{region}/" in origin for origin in valid) for region in regions)
    reporter.check(code == 0 and every, f"{len(valid)} logs are valid, one per region")


async def _show_earnings(commands: "_Commands", regions: Sequence[str], reporter: Reporter) -> None:
    """Print each region's earnings and check them against the statement's totals."""
    arguments = ("bill", "statement", "--payer", PROJECT, "-o", "json")
    _, text = await commands.run(*arguments, quiet=True)
    statement = json.loads(text)["statement"]
    earned: dict[tuple[str, str], Decimal] = {}
    for line in statement["lines"]:
        key = line["region"], line["amount"]["currency"]
        earned[key] = earned.get(key, Decimal(0)) + _amount(line["amount"])
    rows = [(region, f"{sum_} {currency}") for (region, currency), sum_ in sorted(earned.items())]
    reporter.table(("REGION", "EARNED"), rows)
    totals = sum((_amount(total["amount"]) for total in statement["totals"]), Decimal(0))
    reporter.check(sum(earned.values()) == totals, "the earnings add up exactly to the bill")
    paid = {region for (region, _), sum_ in earned.items() if sum_ > 0}
    reporter.check(paid == set(regions), f"all {len(regions)} regions earned something")


def _amount(amount: dict[str, int | str]) -> Decimal:
    money = Money(str(amount["currency"]), int(amount["units"]), int(amount["nanos"]))
    return money.to_decimal()


async def _pull_all(commands: "_Commands", directory: Path, tasks: Sequence[str]) -> None:
    """Pull until every task has a run_end record. Records reach the log with a short delay."""

    async def missing() -> list[str]:
        code, text = await commands.run("metering", "pull", str(directory), quiet=True)
        if code:
            raise error(Reason.INTERNAL, f"metering pull failed: {text}")
        ended = _ended_tasks(directory)
        return [task for task in tasks if task not in ended]

    retrying = AsyncRetrying(
        stop=stop_after_delay(WAIT_TIMEOUT_S), wait=wait_fixed(0.5), retry=retry_if_result(bool)
    )
    try:
        await retrying(missing)
    except RetryError:
        raise error(
            Reason.DEADLINE_EXCEEDED, "Some tasks have no run_end record in the log."
        ) from None
    commands.reporter.command(f"intertie metering pull {directory}")


async def _corrupt_copy(commands: "_Commands", directory: Path, reporter: Reporter) -> None:
    copy = directory.with_name("pulled-broken")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy)
    victim = max(_bundles(copy), key=lambda path: path.stat().st_size)
    broken = bytearray(victim.read_bytes())
    at = len(broken) // 2
    broken[at] ^= 0x01
    victim.write_bytes(bytes(broken))
    reporter.info(f"flipped one bit of byte {at} in a copy of {victim.name}")
    code, text = await commands.verify(copy)
    reporter.output(_of_broken_logs(text))
    named = code != 0 and "REASON" in text
    reporter.check(named, "verification rejects the copy and names the log and the reason")


def _of_broken_logs(text: str) -> str:
    """Return only the reports of invalid logs from the output of `verify`."""
    logs = [f"{_LOG}{part}".rstrip() for part in f"\n{text}".split(f"\n{_LOG}")[1:]]
    return "\n".join(log for log in logs if _VALID not in log)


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

    def __init__(self, cluster: Cluster, reporter: Reporter) -> None:
        self.reporter = reporter
        self._environment = {
            "INTERTIE_CONFIG": str(cluster.layout.context_file),
            "INTERTIE_CONTEXT": "dev-billing",
            "PATH": str(Path(sys.executable).parent),
        }

    async def verify(self, directory: Path, *options: str) -> tuple[int, str]:
        """Verify a pulled directory against the trust file in it."""
        given = ("metering", "verify", "--policy", str(_trust(directory)), str(directory))
        return await self.run(*given, *options, quiet=bool(options))

    async def run(self, *arguments: str, quiet: bool = False) -> tuple[int, str]:
        """Run a command and return its exit code and output."""
        if not quiet:
            self.reporter.command("intertie " + " ".join(arguments))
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
