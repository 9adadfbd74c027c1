"""In `bench.consortium`, each lab has a billing system that follows its charge feed."""

import json
import signal
from collections import defaultdict
from decimal import Decimal
from typing import Any

from bench.consortium_sites import Consortium, log
from tests.support.sites.host import Host
from tests.support.waiting import eventually_sync

FOLLOW = "intertie bill feed --cursor feed.cursor --out feed.jsonl --follow"


def start_readers(sites: Consortium) -> None:
    """Follow each federation's feed as docs/billing/billing-systems.md says."""
    for lab, host in sites.billing.items():
        token = sites.admin(lab, "admin token create --role billing-reader --name books -o name")
        host.run(f"intertie join {token.strip()}")
        host.service = host.start(FOLLOW)


def _stop_reader(sites: Consortium, lab: str) -> None:
    """Kill a reader. It must have outlasted all outages until now."""
    reader = sites.billing[lab].service
    if not reader.is_running():
        sites.count("invoice_mismatches", f"the reader of {lab} has exited: {reader.output()}")
    reader.stop(signal.SIGKILL)


def restart_reader(sites: Consortium, lab: str) -> None:
    """Kill a reader, and let it continue from its cursor."""
    _stop_reader(sites, lab)
    sites.billing[lab].service.start()


def _entries(host: Host) -> list[dict[str, Any]]:
    return [json.loads(line) for line in host.path("feed.jsonl").read_text().splitlines()]


def check_feed(sites: Consortium, lab: str) -> None:
    """Assert that a reader has each entry once, and that the entries add up to each invoice.

    The lost lab has no invoice, so only the entries until its loss can be checked.
    """
    host = sites.billing[lab]
    has_invoices = lab != sites.lost
    if has_invoices:
        eventually_sync(
            lambda: "intertie.charge.close" in host.path("feed.jsonl").read_text(),
            every_s=1,
            what="the entry that closes the invoice",
        )
    _stop_reader(sites, lab)
    entries = _entries(host)
    log.warning("the reader of %s has %d entries", lab, len(entries))
    assert entries, "the reader has no entries"
    numbers = [int(entry["sequence"]) for entry in entries]
    assert numbers == list(range(1, len(entries) + 1)), f"the entries are numbered {numbers}"
    assert len({entry["id"] for entry in entries}) == len(entries), "an ID is repeated"
    if has_invoices:
        _compare_with_invoices(host, entries)


def _compare_with_invoices(host: Host, entries: list[dict[str, Any]]) -> None:
    charges = [entry["data"] for entry in entries]
    closed = {each["x_InvoiceKey"]: each["InvoiceId"] for each in charges if "InvoiceId" in each}
    sums = defaultdict[str, Decimal](Decimal)
    for charge in charges:
        key = charge["x_InvoiceKey"]
        sums[closed.get(key, key)] += Decimal(charge["BilledCost"])
    due = {}
    verify = "intertie bill verify feed.jsonl --logs logs"
    for number in host.run("intertie bill invoice -o name").split():
        document = host.run(f"intertie bill invoice {number} -o json")
        host.write(f"{number}.json", document)
        due[number] = Decimal(json.loads(document)["invoice"]["due"])
        verify += f" --invoice {number}.json"
    log.warning("its entries add up to %s, and the invoices to %s", dict(sums), due)
    assert sums == due, f"the entries add up to {dict(sums)}, but the invoices to {due}"
    host.run("intertie bill metering pull logs")
    host.run(verify)
