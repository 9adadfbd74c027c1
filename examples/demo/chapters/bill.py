"""Chapter: pull the logs, verify them offline, flip a bit, print the bill and what each one earned.

Runs the same commands that a billing engineer would, as processes, so that what it shows is what
they get. The verification needs no network: only the pulled directory and the trust file.
"""

import asyncio
import json
import shutil
import sys
from collections.abc import Sequence
from decimal import Decimal
from pathlib import Path

from tenacity import AsyncRetrying, RetryError, retry_if_result, stop_after_delay, wait_fixed

from examples.demo.telling import Telling
from intertie.devcluster.cluster import Cluster
from intertie.devcluster.layout import PROJECT
from intertie.errors import Reason, error
from intertie.model.money import Money

WAIT_TIMEOUT_S = 120.0
_LOG = "log  "
_HOLDS = "verdict      ok"
"""What `intertie metering verify` prints at the beginning of a log, and of one that holds."""


async def prove_the_bill(cluster: Cluster, tasks: Sequence[str], tell: Telling) -> None:
    """Pull, verify, break a copy, print the statement, and add up by region."""
    commands = _Commands(cluster, tell)
    directory = cluster.layout.root / "pulled"
    regions = list(cluster.description.present)
    tell.heading(f"Metering: pull {len(regions)} logs and verify them offline")
    await _pull_all(commands, directory, [name.rpartition("/")[2] for name in tasks])
    await _verify(commands, directory, regions, tell)
    await _break_a_copy(commands, directory, tell)
    tell.heading("The bill, and what each region earned")
    code, text = await commands.run("bill", "statement", "--payer", PROJECT)
    tell.output(text)
    tell.check(code == 0, "the statement adds up")
    await _earned(commands, regions, tell)


async def _verify(
    commands: "_Commands", directory: Path, regions: Sequence[str], tell: Telling
) -> None:
    code, text = await commands.verify(directory)
    tell.output(text)
    tell.check(code == 0, "every record is under a cosigned checkpoint and says what it may say")
    tell.check("checked: " in text, "no region billed more than the federation granted")
    code, text = await commands.verify(directory, "-o", "json")
    logs = json.loads(text)["logs"]
    held = [log["origin"] for log in logs if log["ok"]]
    every = all(any(f"/{region}/" in origin for origin in held) for region in regions)
    tell.check(code == 0 and every, f"{len(held)} logs hold, one of each region")


async def _earned(commands: "_Commands", regions: Sequence[str], tell: Telling) -> None:
    """What the lines of each region come to, in the currency of each."""
    arguments = ("bill", "statement", "--payer", PROJECT, "-o", "json")
    _, text = await commands.run(*arguments, quiet=True)
    statement = json.loads(text)["statement"]
    earned: dict[tuple[str, str], Decimal] = {}
    for line in statement["lines"]:
        key = line["region"], line["amount"]["currency"]
        earned[key] = earned.get(key, Decimal(0)) + _amount(line["amount"])
    rows = [(region, f"{sum_} {currency}") for (region, currency), sum_ in sorted(earned.items())]
    tell.table(("REGION", "EARNED"), rows)
    totals = sum((_amount(total["amount"]) for total in statement["totals"]), Decimal(0))
    tell.check(sum(earned.values()) == totals, "together that is the bill, to the last digit")
    paid = {region for (region, _), sum_ in earned.items() if sum_ > 0}
    tell.check(paid == set(regions), f"all {len(regions)} regions earned something")


def _amount(amount: dict[str, int | str]) -> Decimal:
    money = Money(str(amount["currency"]), int(amount["units"]), int(amount["nanos"]))
    return money.to_decimal()


async def _pull_all(commands: "_Commands", directory: Path, tasks: Sequence[str]) -> None:
    """Pull until the end of every task is in the log: sequencing follows a moment after."""

    async def missing() -> list[str]:
        code, text = await commands.run("metering", "pull", str(directory), quiet=True)
        if code:
            raise error(Reason.INTERNAL, f"metering pull failed: {text}")
        ended = _ended_tasks(directory)
        return [task for task in tasks if task not in ended]

    asking = AsyncRetrying(
        stop=stop_after_delay(WAIT_TIMEOUT_S), wait=wait_fixed(0.5), retry=retry_if_result(bool)
    )
    try:
        await asking(missing)
    except RetryError:
        raise error(Reason.DEADLINE_EXCEEDED, "The log lacks the end of some tasks.") from None
    commands.tell.command(f"intertie metering pull {directory}")


async def _break_a_copy(commands: "_Commands", directory: Path, tell: Telling) -> None:
    copy = directory.with_name("pulled-broken")
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(directory, copy)
    victim = max(_bundles(copy), key=lambda path: path.stat().st_size)
    broken = bytearray(victim.read_bytes())
    at = len(broken) // 2
    broken[at] ^= 0x01
    victim.write_bytes(bytes(broken))
    tell.fact(f"one bit of byte {at} of a copy of {victim.name} is flipped")
    code, text = await commands.verify(copy)
    tell.output(_of_broken_logs(text))
    named = code != 0 and "REASON" in text
    tell.check(named, "the copy is refused, with log and reason; the other logs hold")


def _of_broken_logs(text: str) -> str:
    """Of what verify printed, the logs that do not hold."""
    logs = [f"{_LOG}{part}".rstrip() for part in f"\n{text}".split(f"\n{_LOG}")[1:]]
    return "\n".join(log for log in logs if _HOLDS not in log)


def _trust(directory: Path) -> Path:
    return directory / "trust.policy"


def _bundles(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file() and "entries" in path.parts]


def _ended_tasks(directory: Path) -> set[str]:
    """Tasks with a run_end record among the pulled entries."""
    ended: set[str] = set()
    for path in _bundles(directory):
        for part in path.read_bytes().split(b'{"')[1:]:
            if b'"kind":"run_end"' in part:
                ended.add(_field(part, b'"task":"'))
    return ended


def _field(part: bytes, name: bytes) -> str:
    return part.partition(name)[2].partition(b'"')[0].decode()


class _Commands:
    """Runs `intertie` as a process with the billing identity."""

    def __init__(self, cluster: Cluster, tell: Telling) -> None:
        self.tell = tell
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
        """Exit code and what was printed."""
        if not quiet:
            self.tell.command("intertie " + " ".join(arguments))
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
        assert process.returncode is not None, "communicate waits for the end"
        return process.returncode, output.decode(errors="replace").rstrip()
