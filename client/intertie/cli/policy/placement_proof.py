"""`intertie task residency ID`: prove offline where a task ran.

The command verifies pulled logs and receipts against a trust file, and contacts no server. It lists
each placement with its jurisdiction, verdict and policy. It also reports billed runs that have no
placement record, because their location is unproven.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.receipt import check_receipt
from intertie.billing.metering.log.trust import Trust
from intertie.billing.metering.records import parse_record
from intertie.billing.metering.verify import verify_log
from intertie.cli.billing.pinned import PinnedKeys, RootFile, SuccessionsFile
from intertie.cli.options import Format, Output
from intertie.cli.printing import Column, View, print_notice
from intertie.errors import Exit, Reason, error
from intertie.formats.text import format_time
from intertie.rules.residency import NO_POLICY
from intertie.sdk.metering.directory import LogDirectory, list_logs, read_saved

Record = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class ProvenPlacement:
    """A placement record and the kind of proof for it: a whole log or a receipt."""

    record: Record
    origin: str
    proof: str

    @property
    def policy(self) -> str:
        """The digest of the policy, or a note that none was set."""
        sha256 = str(self.record["policy_sha256"])
        return "none was set" if sha256 == NO_POLICY else sha256


_PLACED: View[ProvenPlacement] = View(
    "placements",
    (
        Column("RUN", lambda placed: str(placed.record["run"])),
        Column("PLACED", lambda placed: format_time(int(placed.record["start_ms"]))),
        Column("REGION", lambda placed: str(placed.record["region"])),
        Column("NODE", lambda placed: str(placed.record["node"])),
        Column("JURISDICTION", lambda placed: str(placed.record["jurisdiction"])),
        Column("VERDICT", lambda placed: str(placed.record["verdict"])),
        Column("RELAY", lambda placed: str(placed.record.get("relay", ""))),
        Column("POLICY", lambda placed: placed.policy, wide=True),
        Column("PROOF", lambda placed: placed.proof),
    ),
    lambda placed: str(placed.record["jurisdiction"]),
    lambda placed: {"origin": placed.origin, "proof": placed.proof, "record": dict(placed.record)},
)


def residency(
    ctx: typer.Context,
    task_id: Annotated[str, typer.Argument(metavar="ID", help="ID or full name of the task.")],
    trust: Annotated[
        Path, typer.Option("--trust", metavar="FILE", help="Trust file to verify against.")
    ],
    directory: Annotated[
        Path | None,
        typer.Option("--logs", metavar="DIR", help="Directory from `bill metering pull`."),
    ] = None,
    receipts: Annotated[
        list[Path] | None,
        typer.Option("--receipt", metavar="FILE", help="A receipt file. Repeatable."),
    ] = None,
    successions: SuccessionsFile = None,
    root: RootFile = None,
    output: Output = Format.TABLE,
) -> None:
    """Prove offline where a task ran, from signed metering logs or receipts.

    Exits with 1 if a log fails verification, a billed run has no placement record, or no placement
    is found.

    Example: intertie task residency TASK_ID --logs ./logs --trust ./logs/trust.policy
    """
    if directory is None and not receipts:
        message = "Pass a directory of pulled logs (--logs) or receipts (--receipt)."
        raise error(Reason.INVALID_FIELD, message)
    trusted = PinnedKeys(ctx, directory, successions, root).trust(trust)
    id_ = task_id.rpartition("/")[2]
    placed: list[ProvenPlacement] = []
    unproved: set[str] = set()
    all_valid = True
    for log in list_logs(directory) if directory is not None else ():
        problem = _verification_error(log, trusted)
        if problem:
            all_valid = False
            print_notice(f"NOT OK  {log.origin}: {problem}; this log is ignored.")
            continue
        records = [record for record in _records(log) if record.get("task") == id_]
        log_placements = [
            ProvenPlacement(record, log.origin, "log")
            for record in records
            if _is_placement(record)
        ]
        proved = {str(placement.record["run"]) for placement in log_placements}
        unproved |= {str(record["run"]) for record in records if _is_usage(record)} - proved
        placed += log_placements
    for file in receipts or ():
        placed += _placements_from_receipt(file, trusted, id_)
    placed.sort(
        key=lambda placement: (int(placement.record["start_ms"]), str(placement.record["run"]))
    )
    _PLACED.print_list(placed, output)
    for run in sorted(unproved - {str(placement.record["run"]) for placement in placed}):
        print_notice(
            f"run {run} was billed but has no placement record, so its location is unproven."
        )
    if not placed:
        print_notice(
            f"Found no verified placement of {id_}. This command needs the complete task ID."
        )
    if not all_valid or unproved or not placed:
        raise typer.Exit(Exit.ERROR)
    _print_verdict(placed)


def _print_verdict(placed: list[ProvenPlacement]) -> None:
    places = sorted({str(placement.record["jurisdiction"]) for placement in placed})
    summary = f"{len(placed)} placements, all in {', '.join(places)}"
    relays = sorted(
        {str(placement.record["relay"]) for placement in placed if "relay" in placement.record}
    )
    if relays:
        print_notice(
            f"RELAYED: {summary}, but the command, environment and files were stored by the"
            f" federation in {', '.join(relays)}, as residency.allow_relay permits."
        )
    else:
        print_notice(f"OK: {summary}.")


def _verification_error(log: LogDirectory, trust: Trust) -> str:
    """Return why a log fails verification, or an empty string if it is valid."""
    start = Cursor.start(log.origin)
    try:
        report = verify_log(
            log.leaves(), log.checkpoint(), trust, cursor=start, grants=None, leaf_at=log.leaf
        )
    except MeteringError as exc:
        return f"{exc.code.value}: {exc.message}"
    return "" if report.ok else f"{report.findings[0].code.value}: {report.findings[0].detail}"


def _records(log: LogDirectory) -> Iterator[Record]:
    return (parse_record(leaf) for leaf in log.leaves() if isinstance(leaf, bytes))


def _placements_from_receipt(file: Path, trust: Trust, id_: str) -> list[ProvenPlacement]:
    try:
        checked = check_receipt(read_saved(file), trust)
        record = parse_record(checked.record)
    except MeteringError as exc:
        message = f"{file}: {exc.code.value}: {exc.message}."
        raise error(Reason.INVALID_FIELD, message) from None
    if record.get("task") != id_ or not _is_placement(record):
        print_notice(f"{file} is not a placement record of {id_}; skipping it.")
        return []
    return [ProvenPlacement(record, checked.opened.checkpoint.origin, "receipt")]


def _is_placement(record: Record) -> bool:
    return str(record["kind"]) == "placement"


def _is_usage(record: Record) -> bool:
    """Return whether a record shows that a run used a node."""
    return str(record["kind"]) == "usage"
