"""`intertie admin audit list|export|verify`: read audit logs and check their integrity.

The commands use the federation's logs, or with --pool the logs of the context's region. `verify`
works offline on an export.
"""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.base import lookup
from intertie.base.clock import SystemClock
from intertie.base.interfaces import StoredEvent
from intertie.base.text_input import read_lines
from intertie.cli.clients import fetch_all, open_audit, run
from intertie.cli.options import AtRegion, Format, Output, is_given, reject_options
from intertie.cli.printing import (
    Column,
    View,
    print_fields,
    print_lines,
    print_notice,
    print_result,
    print_structured,
    print_table,
)
from intertie.errors import Exit, invalid
from intertie.formats.text import format_time
from intertie.formats.times import parse_time
from intertie.identity.files import write_private
from intertie.model.shards import AUDIT_SHARD
from intertie.rules.audit.entry import (
    AuditEntry,
    AuditEntryKind,
    AuditFilter,
    AuditHead,
    merge_outcomes,
)
from intertie.rules.audit.export import (
    ExportHeader,
    event_line,
    header_line,
    peer_heads_of,
    read_event,
    read_header,
)
from intertie.rules.audit.verify import AuditReport, AuditVerifier
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="List, export and verify audit logs.")


_ENTRIES: View[AuditEntry] = View(
    "entries",
    (
        Column("SEQ", lambda entry: str(entry.seq)),
        Column("TIME", lambda entry: format_time(entry.at_ms)),
        Column("KIND", lambda entry: entry.kind.value),
        Column("ACTION", lambda entry: entry.action),
        Column("OUTCOME", lambda entry: _outcome(entry)),
        Column("ACTOR", lambda entry: entry.actor),
        Column("SUBJECT", lambda entry: entry.subject),
        Column("REASON", lambda entry: entry.reason),
        Column("DETAILS", lambda entry: entry.details, wide=True),
        Column("VIA", lambda entry: entry.via, wide=True),
        Column("HEADS", lambda entry: ", ".join(map(str, entry.heads)), wide=True),
    ),
    lambda entry: str(entry.seq),
    json_of,
)


@app.command("list")
def list_(
    ctx: typer.Context,
    region: AtRegion = False,
    since: Annotated[
        str, typer.Option(metavar="TIME", help="Start, as a time in UTC or a duration ago: 30d.")
    ] = "1d",
    until: Annotated[str, typer.Option(help="End, in the form of --since. Default: now.")] = "",
    kind: Annotated[
        list[AuditEntryKind] | None,
        typer.Option("--kind", help="Only this kind of entry. Repeatable."),
    ] = None,
    actor: Annotated[str, typer.Option("--actor", help="Only actors that contain this text.")] = "",
    subject: Annotated[
        str, typer.Option("--subject", help="Only subjects that contain this text.")
    ] = "",
    act: Annotated[str, typer.Option("--action", help="Only actions that contain this text.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """List actions and refused requests, oldest first.

    Entries about the logs themselves are omitted unless you select them with --kind.

    Example: intertie admin audit list --since 7d --actor admin
    """
    now_ms = SystemClock().now().utc_ms
    kinds = frozenset(kind or (AuditEntryKind.ACTION, AuditEntryKind.REFUSED))
    entry_filter = AuditFilter(
        since_ms=parse_time(since, "--since", now_ms),
        before_ms=parse_time(until, "--until", now_ms) if until else 0,
        kinds=kinds | {AuditEntryKind.OUTCOME} if AuditEntryKind.ACTION in kinds else kinds,
        actor=actor,
        subject=subject,
        action=act,
    )
    if until and entry_filter.before_ms <= entry_filter.since_ms:
        problem = f"{until} is not after --since {since}"
        raise invalid("--until", problem, remedy="Use an earlier --since.")
    items = fetch_all(
        open_audit(ctx, region=region), lambda client: client.list_entries(entry_filter)
    )
    entries = [e for e in merge_outcomes(items) if e.kind in kinds]
    _ENTRIES.print_list(entries, output)
    if not entries:
        print_notice(
            f"No matching entries since {format_time(entry_filter.since_ms) or 'the start'}."
        )
    elif not is_given(ctx, "since"):
        print_notice(f"Showing the last {since}. Use --since 30d to look further back.")


@app.command()
def export(
    ctx: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Output file. Must not exist.")],
    region: AtRegion = False,
    audit_only: Annotated[
        bool,
        typer.Option("--audit-only", help="Export only the audit log, without the event logs."),
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Export the hash-chained logs to a file for `admin audit verify`. Only you can read the file.

    Example: intertie admin audit export audit.jsonl
    """
    if lookup.exists(file):
        raise invalid(
            "FILE", f"{file} already exists", remedy="Choose another path, or move the file."
        )
    part = file.with_name(f"{file.name}.part")

    async def call() -> int:
        count = 0
        write_private(part, b"")
        with part.open("a", encoding="utf-8") as stream:
            async with open_audit(ctx, region=region) as client:
                async for item in client.export(audit_only=audit_only):
                    if isinstance(item, ExportHeader):
                        stream.write(f"{header_line(item)}\n")
                    else:
                        stream.write(f"{event_line(item)}\n")
                        count += 1
        part.replace(file)
        return count

    count = run(call())
    print_result(
        {"file": str(file), "entries": count}, output, [f"wrote {count} entries to {file}"]
    )


@app.command()
def verify(
    ctx: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(metavar="FILE", help="An export. If omitted, reads from the server."),
    ] = None,
    region: AtRegion = False,
    against: Annotated[
        list[Path] | None,
        typer.Option(
            "--against", metavar="FILE", help="A peer's export to compare with. Repeatable."
        ),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Check that the logs are unmodified, and report the first invalid entry of each log.

    The federation and its regions record the heads of each other's audit logs. With the peer's
    export, --against also detects a log that was rewritten completely. Exits with 1 if verification
    fails.

    Example: intertie admin audit verify federation.jsonl --against region.jsonl
    """
    if file is not None:
        reject_options(ctx, "--pool", why="with FILE")
        header, report, peer_heads = _verify_file(file, against or [])
    else:
        header, report, peer_heads = run(_verify_service(ctx, region, against or []))
    _print_report(header, report, peer_heads, output)
    raise typer.Exit(Exit.ERROR if report.findings else Exit.OK)


Verified = tuple[ExportHeader, AuditReport, int]


def _verify_file(file: Path, against: list[Path]) -> Verified:
    with closing(read_lines(file)) as text:
        header = read_header(next(text, ""))
        peer_heads = _read_peer_heads(header, against)
        verifier = AuditVerifier(header.heads, peer_heads)
        for event in _events(text):
            verifier.add(event)
    return header, verifier.finish(), len(peer_heads)


async def _verify_service(ctx: typer.Context, region: bool, against: list[Path]) -> Verified:
    async with open_audit(ctx, region=region) as client:
        parts = aiter(client.export())
        header = await anext(parts)
        assert isinstance(header, ExportHeader), "an export begins with its header"
        peer_heads = _read_peer_heads(header, against)
        verifier = AuditVerifier(header.heads, peer_heads)
        async for event in parts:
            assert isinstance(event, StoredEvent), "there is one header"
            verifier.add(event)
    return header, verifier.finish(), len(peer_heads)


def _read_peer_heads(header: ExportHeader, against: list[Path]) -> list[AuditHead]:
    """Return the heads of this audit log that the peers' exports recorded."""
    peer_heads: list[AuditHead] = []
    for file in against:
        with closing(read_lines(file)) as text:
            read_header(next(text, ""))
            peer_heads += peer_heads_of(_events(text), header.subject)
    return peer_heads


def _events(text: Iterator[str]) -> Iterator[StoredEvent]:
    """Parse the entries that follow the header."""
    for number, line in enumerate(text, start=2):
        yield read_event(line, number)


def _print_report(
    header: ExportHeader, report: AuditReport, peer_heads: int, output: Format
) -> None:
    findings = [{"log": _log(f.shard), "seq": f.seq, "problem": f.problem} for f in report.findings]
    if output.is_structured:
        result: dict[str, Any] = {
            "ok": not findings,
            "service": header.service,
            "id": header.id,
            "logs": report.logs,
            "entries": report.entries,
            "purged": report.purged,
            "peer_heads": peer_heads,
            "findings": findings,
        }
        print_structured(result, output)
        return
    print_fields(
        [
            ("source", f"{header.service} {header.id}, {format_time(header.at_ms)}"),
            ("logs", str(report.logs)),
            ("entries", str(report.entries)),
            ("purged", f"{report.purged}, past retention" if report.purged else ""),
            ("compared", f"{peer_heads} heads recorded by peers" if peer_heads else ""),
        ]
    )
    if findings:
        print_table(
            ["LOG", "SEQ", "PROBLEM"], [[str(cell) for cell in row.values()] for row in findings]
        )
    print_lines(["", "NOT OK" if findings else "OK: all logs are unmodified"])


def _log(shard: int) -> str:
    return "audit" if shard == AUDIT_SHARD else f"events {shard}"


def _outcome(entry: AuditEntry) -> str:
    if entry.kind is AuditEntryKind.REFUSED:
        return f"{entry.outcome} x{entry.count}" if entry.count > 1 else entry.outcome
    return entry.outcome or ("unknown" if entry.kind is AuditEntryKind.ACTION else "")
