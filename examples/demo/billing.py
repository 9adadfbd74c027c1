"""A program without Intertie's code adds up the charge feed, and the invoice is verified."""

import json
import re
from decimal import Decimal

from examples.demo.session import Session
from intertie.model.task import Task

READER = "../feed-consumer/total.py"
OUR_PACKAGES = frozenset(
    {"intertie", "serverlib", "federation", "regional", "edge_agent", "twin", "devcluster"}
)


def bill(session: Session, training: Task) -> None:
    """Close the month so far. The first run of `training` must be refunded."""
    report = session.report
    report.step("8. A billing system reads the charges with stock gRPC, and checks the invoice")
    report.until("the regions' usage records", lambda: _is_metered(session, training) or None)
    number = session.intertie("--context dev-billing bill close --early", "-o", "name")
    document = session.quietly("bill", "invoice", number, "-o", "json")
    invoice = json.loads(document)["invoice"]
    currency = invoice["currency"]

    sums, packages = _read_feed(session)
    credits_ = [line for line in invoice["lines"] if line["kind"] == "credit"]
    refund = -sum(Decimal(line["cost"]) for line in credits_)
    report.check(
        refund > 0
        and refund == -sums.get("credit", 0)
        and {line["region"] for line in credits_} == {training.runs[0].region},
        f"The credit refunds the work that the GPU lost. The invoice has it too: {refund:.2f} "
        f"{currency}.",
    )
    report.check(
        sums["usage"] + sums["credit"] == Decimal(invoice["exact"])
        and sums["total"] == Decimal(invoice["due"])
        and "grpc" in packages
        and not packages & OUR_PACKAGES,
        f"The sum equals {number} to the last digit. The reader imported no Intertie code.",
    )

    root = session.layout.root
    (root / "invoice.json").write_text(document)
    session.quietly("bill", "metering", "pull", root / "logs")
    result = session.intertie(
        "bill verify invoice.json --logs logs",
        suffix="   # offline, from the signed logs",
        cwd=root,
        env={"INTERTIE_CONFIG": "/dev/null"},
    )
    report.check(result.startswith(f"OK: {number}"), result.removeprefix("OK: ") + ".")


def _is_metered(session: Session, training: Task) -> bool:
    """Return whether the usage of the last run, and the credit of the failed one, have arrived."""
    statement = json.loads(session.quietly("bill", "statement", "-o", "json"))["statement"]
    device_lines = {
        (line["region"], line["kind"])
        for line in statement["lines"]
        if line["meter"] == "accelerator.held_device_ms"
    }
    failed, last = training.runs[0], training.runs[-1]
    return {(failed.region, "credit"), (last.region, "usage")} <= device_lines


def _read_feed(session: Session) -> tuple[dict[str, Decimal], set[str]]:
    """Run the reader. Return its sums by type of entry, and the packages that it has imported."""
    contexts = json.loads(session.quietly("auth", "context", "list", "-o", "json"))["contexts"]
    (context,) = [each for each in contexts if each["name"] == "dev-billing-reader"]
    variables = {
        "FEDERATION": context["endpoint"],
        "SERVER_NAME": context["server_name"],
        "IDENTITY": context["identity"],
        "PYTHONPROFILEIMPORTTIME": "1",  # Python then lists each import on stderr.
    }
    session.report.command(f"python {READER}   # mutual TLS, as a billing-reader")
    done = session.run(READER, env=variables)
    sums = {}
    for line in done.stdout.splitlines():
        session.report.note(line)
        kind, *_, amount, _ = line.split()
        sums[kind] = Decimal(amount)
    packages = set(re.findall(r"(?m)^import time:.*\| +(\w+)", done.stderr))
    return sums, packages
