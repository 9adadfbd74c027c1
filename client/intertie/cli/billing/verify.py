"""`intertie bill verify`: offline verification of an invoice, a feed, logs or a receipt.

Each finding has a reason code (docs/reference/errors.md). The exit code is 1 if verification fails.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
from msgspec import to_builtins

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.billing.charges.usage import Record
from intertie.billing.metering.audit.findings import MeteringFinding
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.log.receipt import check_receipt
from intertie.billing.metering.log.trust import Trust
from intertie.billing.metering.observation import RunObservation
from intertie.billing.metering.records import parse_record
from intertie.billing.metering.verify import Freshness, VerificationReport, verify_log
from intertie.billing.pricing.charges import Charge
from intertie.billing.pricing.invoice import Line
from intertie.cli.billing.pinned import PinnedKeys, RootFile, SuccessionsFile
from intertie.cli.clients import run
from intertie.cli.options import Format, Output
from intertie.cli.printing import (
    print_fields,
    print_json_line,
    print_lines,
    print_notice,
    print_status,
    print_structured,
    print_table,
    print_text,
    should_show_progress,
)
from intertie.errors import Exit, invalid
from intertie.formats.text import format_time
from intertie.model.units import parse_millis
from intertie.sdk.metering.directory import TRUST, LogDirectory, list_logs, read_saved
from intertie.sdk.metering.grants import KEYS, load_grants
from intertie.sdk.metering.invoices import InvoiceVerifier, read_invoice
from intertie.sdk.metering.saved_feed import FeedVerifier, is_saved_feed

_MAX_PRINTED_FINDINGS = 20


@dataclass(frozen=True, slots=True)
class Verified:
    """A log and its verification report."""

    log: LogDirectory
    report: VerificationReport

    @property
    def cosigned(self) -> str:
        """The witnesses that cosigned the checkpoint, and the time of the newest signature."""
        opened = self.report.opened
        if opened is None or not opened.cosignatures:
            return ""
        newest = max(time_s for _, time_s in opened.cosignatures)
        names = ", ".join(name for name, _ in opened.cosignatures)
        return f"{names} at {format_time(newest * 1000)}"


def verify(
    ctx: typer.Context,
    path: Annotated[
        Path,
        typer.Argument(metavar="PATH", help="An invoice, a saved feed, a receipt, or logs."),
    ],
    logs: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The logs behind the invoice or feed.")
    ] = None,
    invoices: Annotated[
        list[Path] | None,
        typer.Option("--invoice", metavar="FILE", help="Compare the feed with it. Repeatable."),
    ] = None,
    skip_expired: Annotated[
        bool, typer.Option("--skip-expired", help="Accept a feed that starts after entry 1.")
    ] = False,
    policy: Annotated[
        Path | None,
        typer.Option("--trust", metavar="FILE", help="Trust file. Default: that of --logs."),
    ] = None,
    grant_keys: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Trusted signing keys. Default: grant.keys of the logs."),
    ] = None,
    successions: SuccessionsFile = None,
    root: RootFile = None,
    max_age: Annotated[
        str, typer.Option("--max-age", help="Maximum age of a log's checkpoint, such as 2h.")
    ] = "",
    line: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="N", help="Print the records behind this invoice line, as JSON Lines."
        ),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Verify an invoice, a feed, metering logs or a receipt offline. Exits with 1 if that fails.

    An invoice from `bill invoice NUMBER -o json` is recomputed from the logs, grants and tariffs.
    A file from `bill feed` must be signed, have no gap, and agree with --logs and each --invoice.
    In logs from `bill metering pull`, the signatures, completeness, records and grant caps are
    checked. A receipt must prove that its record is included in a trusted log.

    Example: intertie bill verify invoice.json --logs ./logs

    Example: intertie bill verify feed.jsonl --logs ./logs --invoice invoice.json

    Example: intertie bill verify ./logs --trust ./logs/trust.policy
    """
    pinned = PinnedKeys(ctx, path if lookup.is_dir(path) else logs, successions, root)
    if is_saved_feed(path):
        _refuse_options("a feed", max_age=max_age, line=line)
        keys = pinned.grant_keys(grant_keys or (logs or path.parent) / KEYS)
        verifier = FeedVerifier(path, keys, skip_expired=skip_expired)
        _verify_feed(verifier, invoices or [], pinned, policy, output)
    _refuse_options(f"{path}, which is not a feed", invoice=invoices, skip_expired=skip_expired)
    if lookup.is_dir(path):
        _refuse_options("logs", logs=logs, line=line)
        trust = _trust(pinned, policy)
        _verify_logs(path, trust, _grants(pinned, path, grant_keys), max_age, output)
    elif logs is not None:
        _refuse_options("an invoice", max_age=max_age)
        _verify_invoice(_verifier(pinned, path, logs, policy, grant_keys), line, output)
    elif (data := read_saved(path)).lstrip().startswith(b"{"):
        remedy = "Get them with: intertie bill metering pull DIR"
        raise invalid("--logs", "is required for an invoice", remedy=remedy)
    else:
        _refuse_options("a receipt", grant_keys=grant_keys, max_age=max_age, line=line)
        _verify_receipt(pinned, data, policy, output)


def _refuse_options(subject: str, **options: object) -> None:
    for name, value in options.items():
        if value:
            raise invalid(f"--{name.replace('_', '-')}", f"does not apply to {subject}")


def _verifier(
    pinned: PinnedKeys, file: Path, logs: Path, policy: Path | None, grant_keys: Path | None
) -> InvoiceVerifier:
    keys = pinned.grant_keys(grant_keys or logs / KEYS)
    trust = pinned.trust(policy or logs / TRUST)

    def on_progress(region: str, done: int, size: int) -> None:
        if should_show_progress() and done < size:
            print_notice(f"{region}: {done} of {size} entries")

    return InvoiceVerifier(read_invoice(file, keys), logs, trust, keys, on_progress=on_progress)


def _verify_invoice(verifier: InvoiceVerifier, line: int | None, output: Format) -> None:
    if line:
        _trace_line(verifier, line)
    verdict, of = run(verifier.verify()), verifier.invoice
    if line:
        for message in (*verdict.refused, *verdict.errors):
            print_notice(message)
    elif output.is_structured:
        result = {"ok": not verdict.errors, "number": of.number, **to_builtins(verdict)}
        print_structured(result, output)
    else:
        confirmed = f"OK: {of.number} matches the logs; its total is {of.total} {of.currency}"
        print_text([*verdict.refused, *verdict.errors, "NOT OK" if verdict.errors else confirmed])
    raise typer.Exit(Exit.ERROR if verdict.errors else Exit.OK)


def _verify_feed(
    verifier: FeedVerifier,
    files: Sequence[Path],
    pinned: PinnedKeys,
    policy: Path | None,
    output: Format,
) -> NoReturn:
    """Verify a feed. With logs, each invoice that it must agree with is also recomputed."""
    verifier.invoices = [read_invoice(file, verifier.keys) for file in files]
    if should_show_progress():
        verifier.on_progress = lambda sequence: print_status(f"entry {sequence}")
    errors = []
    logs = pinned.logs
    if logs is None:
        _refuse_options("a feed without --logs", trust=policy)
    else:
        trust = pinned.trust(policy or logs / TRUST)
        verifier.logs = (logs, trust)
        for invoice in verifier.invoices:
            recomputed = run(InvoiceVerifier(invoice, logs, trust, verifier.keys).verify())
            errors += [f"{invoice.number}: {problem}" for problem in recomputed.errors]
    verdict = verifier.verify()
    verdict.errors += errors
    compared = [invoice.number for invoice in verifier.invoices]
    if output.is_structured:
        checked = {"logs_checked": logs is not None, "invoices_checked": compared}
        print_structured({"ok": not verdict.errors, **to_builtins(verdict), **checked}, output)
    elif verdict.errors:
        more = len(verdict.errors) - _MAX_PRINTED_FINDINGS
        rest = [f"... and {more} more; -o json lists them"] if more > 0 else []
        print_text([*verdict.errors[:_MAX_PRINTED_FINDINGS], *rest, "NOT OK"])
    else:
        repeated = f"{verdict.repeated} lines; book each id only once"
        print_fields(
            [
                ("feed", verdict.source),
                ("closes", f"{len(verdict.closes)}, each the sum of its entries"),
                ("incomplete", ", ".join(verdict.incomplete)),
                ("without a close", f"{verdict.open_entries} entries"),
                ("reversed", f"{verdict.reversed} lost entries" if verdict.reversed else ""),
                ("repeated", repeated if verdict.repeated else ""),
                ("logs", "have the cited records" if logs else "not checked; pass --logs"),
                ("invoices", ", ".join(compared) or "not checked; pass --invoice"),
            ]
        )
        print_lines(
            ["", f"OK: entries {verdict.first} to {verdict.last} are signed, without a gap"]
        )
    raise typer.Exit(Exit.ERROR if verdict.errors else Exit.OK)


def _trace_line(verifier: InvoiceVerifier, line: int) -> None:
    """Make the verifier print the records behind a line of its invoice, counted from 1."""
    of = verifier.invoice
    if line > len(of.lines):
        raise invalid("--line", f"{of.number} has {len(of.lines)} lines")

    def key(each: Line | Charge) -> tuple[str, ...]:
        return each.project, each.region, each.month, each.kind, each.sku, each.price_version

    def on_record(seq: int, record: Record, charge: Charge) -> None:
        is_in_period = (charge.period, charge.part) == (of.close.period, of.close.part)
        if is_in_period and key(charge) == key(of.lines[line - 1]):
            print_json_line({**record, "seq": seq})

    verifier.on_record = on_record


def _verify_logs(
    directory: Path,
    trust: Trust,
    grants: Mapping[str, RunObservation],
    max_age: str,
    output: Format,
) -> None:
    freshness = None
    if max_age:
        freshness = Freshness(SystemClock().now().utc_ms, parse_millis(max_age, "--max-age"))
    verified = [
        Verified(log, _verify(log, trust, grants, freshness)) for log in list_logs(directory)
    ]
    ok = all(result.report.ok for result in verified)
    if output.is_structured:
        logs = [_json(result) for result in verified]
        print_structured({"ok": ok, "grants_checked": len(grants), "logs": logs}, output)
    elif output is Format.NAME:
        print_lines(sorted({f.code.value for v in verified for f in v.report.findings}))
    else:
        _print(verified, grants)
        print_lines(["", "OK: all logs are valid" if ok else "NOT OK"])
    raise typer.Exit(Exit.OK if ok else Exit.ERROR)


def _trust(pinned: PinnedKeys, policy: Path | None) -> Trust:
    if policy is None:
        remedy = "Get a trust file with: intertie bill metering trust"
        raise invalid("--trust", "is required for logs and receipts", remedy=remedy)
    return pinned.trust(policy)


def _grants(pinned: PinnedKeys, directory: Path, keys: Path | None) -> dict[str, RunObservation]:
    """Load the grants. Without keys there are none, so every billable record is a finding."""
    path = keys or directory / KEYS
    return load_grants(directory, pinned.grant_keys(path)) if keys or lookup.exists(path) else {}


def _verify(
    log: LogDirectory,
    trust: Trust,
    grants: Mapping[str, RunObservation],
    freshness: Freshness | None,
) -> VerificationReport:
    start = Cursor.start(log.origin)
    try:
        return verify_log(
            log.leaves(),
            log.checkpoint(),
            trust,
            cursor=start,
            grants=grants,
            leaf_at=log.leaf,
            freshness=freshness,
        )
    except MeteringError as exc:  # An entry bundle cannot be parsed.
        finding = MeteringFinding(exc.code, None, exc.message)
        return VerificationReport(start, None, (finding,), 1, 0)


def _json(result: Verified) -> dict[str, Any]:
    report = result.report
    head = report.opened.checkpoint if report.opened else None
    return {
        "origin": result.log.origin,
        "ok": report.ok,
        "size": head.size if head else 0,
        "root": head.root.hex() if head else "",
        "records": report.records,
        "hidden": report.hidden,
        "unchecked_corrections": report.unchecked_corrections,
        "cosignatures": [
            {"witness": name, "time": format_time(time_s * 1000)}
            for name, time_s in (report.opened.cosignatures if report.opened else ())
        ],
        "findings_total": report.total,
        "findings": [
            {"reason": f.code.value, "detail": f.detail} | ({} if f.seq is None else {"seq": f.seq})
            for f in report.findings
        ],
    }


def _print(verified: list[Verified], grants: Mapping[str, RunObservation]) -> None:
    caps = f"checked: {len(grants)} grants"
    for result in verified:
        report = result.report
        head = report.opened.checkpoint if report.opened else None
        pairs = [
            ("log", result.log.origin),
            ("verdict", "ok" if report.ok else _count(report.total)),
            ("records", str(report.records)),
            ("hidden", f"{report.hidden} of other payers" if report.hidden else ""),
            ("checkpoint", f"size {head.size}, root {head.root.hex()}" if head else ""),
            ("cosigned by", result.cosigned),
            ("caps", caps),
        ]
        print_fields(pairs)
        if report.findings:
            rows = [
                [f.code.value, "" if f.seq is None else str(f.seq), f.detail]
                for f in report.findings[:_MAX_PRINTED_FINDINGS]
            ]
            print_table(["REASON", "SEQ", "DETAIL"], rows)
            if report.total > _MAX_PRINTED_FINDINGS:
                print_lines(
                    [f"... and {report.total - _MAX_PRINTED_FINDINGS} more; -o json lists them"]
                )


def _verify_receipt(pinned: PinnedKeys, data: bytes, policy: Path | None, output: Format) -> None:
    structure = output.is_structured
    try:
        checked = check_receipt(data, _trust(pinned, policy))
        record = dict(parse_record(checked.record))
    except MeteringError as exc:
        if structure:
            result = {"ok": False, "reason": exc.code.value, "detail": exc.message}
            print_structured(result, output)
        else:
            print_lines([f"NOT OK  {exc.code.value}: {exc.message}"])
        raise typer.Exit(Exit.ERROR) from None
    head = checked.opened.checkpoint
    cosigned = [name for name, _ in checked.opened.cosignatures]
    if structure:
        summary = {"ok": True, "origin": head.origin, "index": checked.index, "size": head.size}
        print_structured(summary | {"cosigned_by": cosigned, "record": record}, output)
        return
    where = [("log", head.origin), ("index", f"{checked.index} of {head.size}")]
    print_fields([*where, ("cosigned by", ", ".join(cosigned))])
    print_lines([""])
    print_fields([(name, str(value)) for name, value in record.items()])
    print_lines(["", "OK: the record is included in the log"])


def _count(findings: int) -> str:
    return "1 finding" if findings == 1 else f"{findings} findings"
