"""Issue one invoice for all regions, and recompute it offline from their signed metering logs."""

import asyncio
import json
import shutil
import sys
from decimal import Decimal
from pathlib import Path

from devcluster.layout import Layout
from examples.demo.report import Report
from intertie import Client
from intertie.base.clock import SystemClock
from intertie.base.timeouts import SCALE_VARIABLE, scaled
from intertie.billing.metering.intervals import month_of
from intertie.billing.pricing.invoice import Invoice
from intertie.errors import Reason, error


async def bill(client: Client, layout: Layout, report: Report) -> None:
    """Close the month so far, and verify the invoice as the customer would."""
    report.step(
        "6. One invoice for all regions, which the customer does not have to trust",
        "intertie bill close --early; intertie bill verify invoice.json --logs logs",
    )
    regions = await report.until("the regions' usage records", lambda: _metered_regions(client))
    async with Client.from_context("dev-billing", config=layout.context_file) as office:
        month = month_of(SystemClock().now().utc_ms)
        invoices = (await office.metering.close_period(month, early=True)).invoices
    (invoice,) = [each for each in invoices if each.lines[0].project == client.project]
    report.table(("REGION", "GPU", "CPU", "COST"), *(_row(invoice, each) for each in regions))

    report.progress("downloading the invoice and the metering logs")
    file, logs = layout.root / "invoice.json", layout.root / "logs"
    config = layout.context_file
    file.write_text(await _intertie("bill", "invoice", invoice.number, "-o", "json", config=config))
    await _intertie("bill", "metering", "pull", logs, config=config)
    report.progress("verifying the invoice")
    report.check(
        not await _errors(file, logs) and {line.region for line in invoice.lines} == set(regions),
        f"{invoice.number} for {invoice.total} {invoice.currency} is signed, and was recomputed "
        f"offline from {sum(line.records for line in invoice.lines)} signed records.",
    )
    forged = _forge(logs, regions[0])
    report.check(
        any(regions[0] in message for message in await _errors(file, forged)),
        f"With one digit changed in the log of {regions[0]}, verification fails and names it.",
    )


async def _metered_regions(client: Client) -> list[str] | None:
    """Return the regions that ran tasks, once the tasks have ended and each has sent usage."""
    tasks = []
    async for task in client.list_tasks():  # A service is an array, whose members are its replicas.
        members = (
            [each async for each in client.list_members(task, created_only=True)]
            if task.members
            else [task]
        )
        tasks += [await client.get_task(str(each.name)) for each in members]
    if not all(task.is_final for task in tasks):
        return None
    statement = json.loads((await client.metering.statement()).statement)
    ran = {run.region for task in tasks for run in task.runs if run.started_ms}
    return sorted(ran) if ran == {line["region"] for line in statement["lines"]} else None


def _row(invoice: Invoice, region: str) -> tuple[str, ...]:
    lines = [line for line in invoice.lines if line.region == region]
    gpu_ms, cpu_ms = (
        sum(line.quantity for line in lines if line.meter == meter and line.kind == "usage")
        for meter in ("accelerator.held_device_ms", "cpu.held_core_ms")
    )
    cost = sum(Decimal(line.cost) for line in lines)
    gpu, cpu = f"{gpu_ms / 1000:.1f}s", f"{cpu_ms / 1000:.1f}s"
    return region, gpu, cpu, f"{cost:.4f} {invoice.currency}"


def _forge(logs: Path, region: str) -> Path:
    """Return a copy of the logs in which one quantity of a region is changed."""
    copy = logs.with_name("logs-forged")
    shutil.copytree(logs, copy)
    file = next(path for path in copy.glob(f"**/*{region}*/**/entries/**/*") if path.is_file())
    before, mark, after = file.read_bytes().partition(b'"quantity":')
    digit = b"8" if after.startswith(b"9") else b"9"
    file.write_bytes(before + mark + digit + after[1:])
    return copy


async def _errors(invoice: Path, logs: Path) -> list[str]:
    """Verify an invoice without any credentials, and return what is wrong with it."""
    result = await _intertie("bill", "verify", invoice, "--logs", logs, "-o", "json")
    return list(json.loads(result)["errors"])


async def _intertie(*arguments: str | Path, config: Path = Path("/dev/null")) -> str:
    """Run the command line and return its output."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "intertie.cli", *arguments),
        env={"INTERTIE_CONFIG": str(config), SCALE_VARIABLE: str(scaled(1))},
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    output, problem = await process.communicate()
    if not output:
        command = " ".join(map(str, arguments))
        raise error(Reason.INTERNAL, f"`intertie {command}` failed: {problem.decode()}")
    return output.decode()
