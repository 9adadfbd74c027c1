"""Compare the invoices of `bench.consortium` with what really ran, and between the labs."""

import json
import time
from collections import defaultdict
from decimal import Decimal
from itertools import permutations
from typing import Any

from bench.consortium_feed import check_feed
from bench.consortium_sites import HOMES, LABS, PROJECTS, Consortium, log
from intertie.base.clock import SystemClock
from intertie.model.meters import DEVICE_METER
from tests.support.sites.host import Host

DEVICE_HOUR_EUR = 1.80
TOLERANCE_S = 3
"""How far the bill may differ from the life of one process. It includes the cleanup."""
UNSENT_S = 65
RECORD_S = 1200
"""A region records the usage of a running task at multiples of this Unix time."""
ROUNDING_HOURS = Decimal("1e-6")
"""An invoice rounds the quantity of each run."""


def _saved_lines(user: Host) -> list[dict[str, Any]]:
    return list(json.loads(user.path("invoice.json").read_text())["invoice"]["lines"])


def billed_seconds(sites: Consortium, user: Host) -> dict[tuple[str, str], float]:
    """Verify the invoice of a user's project. Return its device time by task ID and region."""
    (number,) = user.run("intertie bill invoice -o name").split()
    user.run(f"intertie bill invoice {number} -o json > invoice.json")
    user.run("intertie bill metering pull logs")
    user.run("intertie bill verify invoice.json --logs logs")
    billed = defaultdict[tuple[str, str], float](float)
    for position, line in enumerate(_saved_lines(user), start=1):
        log.info("%s: %s", number, line)
        if (line["kind"], line["meter"]) != ("usage", DEVICE_METER):
            continue
        traced = user.run(f"intertie bill verify invoice.json --line {position} --logs logs")
        records = [json.loads(text) for text in traced.splitlines()]
        cost = sum(record["quantity"] for record in records) / 3_600_000 * DEVICE_HOUR_EUR
        if abs(float(line["cost"]) - cost) > 1e-6 or line["project"] != PROJECTS[user.name]:
            sites.count("invoice_mismatches", f"{number}: the records cost {cost}, but {line}")
        for record in records:
            is_staging = record["run"].endswith(".0")
            if not is_staging:
                billed[record["task"], line["region"]] += record["quantity"] / 1000
    return billed


def unsent_seconds(sites: Consortium, task: str) -> float:
    """Return the most device time of a task that the lost site may have left unreported."""
    sent_until_s = sites.lost_at_s - UNSENT_S
    utc_offset_s = SystemClock().now().utc_ms / 1000 - time.perf_counter()
    recorded_until_s = sent_until_s - (sent_until_s + utc_offset_s) % RECORD_S
    unsent_s = 0.0
    for pid, lived_s in sites.processes.get((task, sites.lost), {}).items():
        unsent_s += UNSENT_S
        if (seen_s := sites.last_seen_s[task, pid]) > sent_until_s:
            unrecorded_s = seen_s - max(recorded_until_s, seen_s - lived_s)
            unsent_s += max(0, unrecorded_s + TOLERANCE_S - UNSENT_S)
    return unsent_s


def check_settlement(sites: Consortium, lab: str, lines: list[dict[str, Any]]) -> None:
    """Assert that a lab's federation pays each region what the lab's invoice has for it."""
    invoiced = defaultdict[str, Decimal](Decimal)
    for line in lines:
        invoiced[line["region"]] += Decimal(line["amount"])
    rows = json.loads(sites.admin(lab, "bill settlement -o json"))["rows"]
    log.info("the settlement of %s: %s", lab, rows)
    earned = {row["operator"]: Decimal(row["earnings"]) for row in rows}
    assert earned == invoiced, f"the regions earn {earned}, but the invoice has {dict(invoiced)}"


def check_lending(
    sites: Consortium, borrower: str, lender: str, lines: list[dict[str, Any]]
) -> None:
    """Assert that both labs report the device-hours that the borrower's invoice has."""

    def reported(lab: str, partner: str, column: str) -> Decimal:
        rows = sites.heads[lab].json("intertie bill usage --by home")["rows"]
        (row,) = (row for row in rows if row["partner"] == partner)
        return Decimal(row[column])

    borrowed = reported(borrower, lender, "borrowed_hours")
    lent = reported(lender, borrower, "lent_hours")
    invoiced = sum(
        Decimal(line["pricing_quantity"])
        for line in lines
        if (line["kind"], line["meter"], line["region"]) == ("usage", DEVICE_METER, lender)
    )
    hours = f"{borrowed} hours borrowed, {lent} lent and {invoiced} invoiced"
    log.info("%s in %s: %s", borrower, lender, hours)
    assert borrowed == lent, hours
    assert abs(invoiced - lent) < ROUNDING_HOURS, hours


def check_invoices(sites: Consortium, probes: set[str]) -> None:
    """Close the month in each surviving lab, and check its invoice, feed and settlement."""
    billed: dict[tuple[str, str], float] = {}
    lines: dict[str, list[dict[str, Any]]] = {}
    for name in ("ann", "chen"):
        lab = HOMES[PROJECTS[name]]
        sites.admin(lab, "bill close --early")
        reconcile = f"intertie --context {lab}-admin bill reconcile -o json"
        for row in json.loads(sites.heads[lab].attempt(reconcile).stdout)["rows"]:
            sites.count("invoice_mismatches", f"{lab}: {row}")
        with sites.step(f"the invoice of {lab}", "invoice_mismatches"):
            billed |= billed_seconds(sites, sites.users[name])
        with sites.step(f"the settlement of {lab}", "invoice_mismatches"):
            lines[lab] = _saved_lines(sites.users[name])
            check_settlement(sites, lab, lines[lab])
    for borrower, lender in permutations(HOMES.values()):
        with sites.step(f"what {lender} has lent to {borrower}", "invoice_mismatches"):
            check_lending(sites, borrower, lender, lines[borrower])
    for lab in LABS:
        with sites.step(f"the charge feed of {lab}", "invoice_mismatches"):
            check_feed(sites, lab)
    for task, region in sorted({*billed, *sites.processes}):
        lived = sites.processes.get((task, region), {})
        excess_s = billed.get((task, region), 0) - sum(lived.values())
        description = f"{task} ran {sum(lived.values()):.1f} s in {region}; bill {excess_s:+.1f} s"
        log.info(description)
        max_s = TOLERANCE_S * max(1, len(lived))
        min_s = -unsent_seconds(sites, task) if region == sites.lost else -max_s
        if task not in probes and not min_s <= excess_s <= max_s:
            sites.count("invoice_mismatches", description)
