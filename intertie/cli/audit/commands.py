"""`intertie audit list|export|verify`: who did what, and whether the logs are as they were written.

Each works on the federation's logs, or with --region on those of the context's region. `verify`
needs no service if it is given an export.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.audit.entry import AUDIT, AuditEntry, AuditFilter, Head, Kind, merge_outcomes
from intertie.audit.export import (
    ExportHeader,
    event_line,
    header_line,
    peer_heads_of,
    read_event,
    read_header,
)
from intertie.audit.verify import Report, Verifier
from intertie.cli.calling import open_audit, run
from intertie.cli.options import Format, Output, is_given, reject_options
from intertie.cli.printing import Column, View, facts, lines, notice, structured, table
from intertie.cli.shown import instant
from intertie.clock import SystemClock
from intertie.errors import Exit, Reason, error, invalid
from intertie.model.units import parse_millis
from intertie.pki.files import write_private
from intertie.ports import StoredEvent
from intertie.sdk.protojson import json_of

app = typer.Typer(no_args_is_help=True, help="See who did what; verify the chained logs.")

Region = Annotated[
    bool, typer.Option("--region", help="Of the context's region, not of the federation.")
]

_ENTRIES: View[AuditEntry] = View(
    "entries",
    (
        Column("SEQ", lambda entry: str(entry.seq)),
        Column("TIME", lambda entry: instant(entry.at_ms)),
        Column("KIND", lambda entry: entry.kind.value),
        Column("ACTOR", lambda entry: entry.actor),
        Column("ACT", lambda entry: entry.action),
        Column("SUBJECT", lambda entry: entry.subject),
        Column("OUTCOME", lambda entry: _outcome(entry)),
        Column("WHY", lambda entry: entry.reason),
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
    region: Region = False,
    since: Annotated[str, typer.Option("--since", help="How far back to look: 2h, 30d.")] = "1d",
    until: Annotated[str, typer.Option("--until", help="Not what is newer than: 1h.")] = "",
    kind: Annotated[
        list[Kind] | None, typer.Option("--kind", help="act, refused and others; may be repeated.")
    ] = None,
    actor: Annotated[str, typer.Option("--actor", help="Part of who acted.")] = "",
    subject: Annotated[str, typer.Option("--subject", help="Part of what was acted on.")] = "",
    act: Annotated[str, typer.Option("--act", help="Part of what was done.")] = "",
    output: Output = Format.TABLE,
) -> None:
    """List who did what and who was refused, oldest first.

    Left out are entries about the logs themselves, unless --kind asks for them.
    """
    now_ms = SystemClock().now().utc_ms
    kinds = frozenset(kind or (Kind.ACTION, Kind.REFUSED))
    wanted = AuditFilter(
        since_ms=max(0, now_ms - parse_millis(since, "--since")),
        before_ms=now_ms - parse_millis(until, "--until") if until else 0,
        kinds=kinds | {Kind.OUTCOME} if Kind.ACTION in kinds else kinds,
        actor=actor,
        subject=subject,
        action=act,
    )
    if until and wanted.before_ms <= wanted.since_ms:
        problem = f"{until} ago is not after --since, {since} ago"
        raise invalid("--until", problem, remedy="Give a longer --since.")

    async def ask() -> list[AuditEntry]:
        async with open_audit(ctx, region=region) as client:
            return [entry async for entry in client.list_entries(wanted)]

    entries = [e for e in merge_outcomes(run(ask())) if e.kind in kinds]
    _ENTRIES.many(entries, output)
    if not entries:
        notice(f"No entry of the last {since} matches.")
    elif not is_given(ctx, "since"):
        notice(f"Showing the last {since}. Use --since 30d to look further back.")


@app.command()
def export(
    ctx: typer.Context,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Where to; must not exist.")],
    region: Region = False,
    audit_only: Annotated[
        bool, typer.Option("--audit-only", help="Only the audit log, not those of changes.")
    ] = False,
) -> None:
    """Write the chained logs into a file that `audit verify` reads; readable by you alone."""
    if file.exists():
        raise invalid("FILE", f"{file} exists", remedy="Name another file, or move it away.")
    part = file.with_name(f"{file.name}.part")

    async def ask() -> int:
        count = 0
        write_private(part, b"")
        with part.open("a", encoding="utf-8") as to:
            async with open_audit(ctx, region=region) as client:
                async for each in client.export(audit_only=audit_only):
                    if isinstance(each, ExportHeader):
                        to.write(f"{header_line(each)}\n")
                    else:
                        to.write(f"{event_line(each)}\n")
                        count += 1
        part.replace(file)
        return count

    lines([f"{run(ask())} entries in {file}"])


@app.command()
def verify(
    ctx: typer.Context,
    file: Annotated[
        Path | None,
        typer.Argument(metavar="FILE", help="An export; else asks the service."),
    ] = None,
    region: Region = False,
    against: Annotated[
        list[Path] | None,
        typer.Option("--against", metavar="EXPORT", help="Of another side, which was told heads."),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Say whether the logs are as they were written; name the first entry of each that is not.

    The federation and its regions tell each other where their audit logs stand: with an export of
    the other side, --against finds out also whoever wrote all of a log again. Exit code 1 if
    anything is wrong.
    """
    if file is not None:
        reject_options(ctx, "--region", why="with FILE")
        header, report, told = _verify_file(file, against or [])
    else:
        header, report, told = run(_verify_service(ctx, region, against or []))
    _tell(header, report, told, output)
    raise typer.Exit(Exit.ERROR if report.findings else Exit.OK)


Verified = tuple[ExportHeader, Report, int]


def _verify_file(file: Path, against: list[Path]) -> Verified:
    with _opened(file) as text:
        header = read_header(next(text, ""))
        told = _told(header, against)
        verifier = Verifier(header.heads, told)
        for event in _events(text):
            verifier.add(event)
    return header, verifier.finish(), len(told)


async def _verify_service(ctx: typer.Context, region: bool, against: list[Path]) -> Verified:
    async with open_audit(ctx, region=region) as client:
        parts = aiter(client.export())
        header = await anext(parts)
        assert isinstance(header, ExportHeader), "an export begins with its header"
        told = _told(header, against)
        verifier = Verifier(header.heads, told)
        async for event in parts:
            assert isinstance(event, StoredEvent), "there is one header"
            verifier.add(event)
    return header, verifier.finish(), len(told)


def _told(header: ExportHeader, against: list[Path]) -> list[Head]:
    """What the other sides were told of this audit log."""
    told: list[Head] = []
    for file in against:
        with _opened(file) as text:
            read_header(next(text, ""))
            told += peer_heads_of(_events(text), header.subject)
    return told


@contextmanager
def _opened(file: Path) -> Iterator[Iterator[str]]:
    """The lines of an export. Raises NOT_FOUND or INVALID_FIELD naming the file."""
    try:
        with file.open(encoding="utf-8") as text:
            yield iter(text)
    except OSError as problem:
        raise error(
            Reason.NOT_FOUND, f"{file}: {problem.strerror}.", remedy="Check the path."
        ) from None
    except UnicodeDecodeError:
        raise invalid("FILE", f"{file} is no text") from None


def _events(text: Iterator[str]) -> Iterator[StoredEvent]:
    """The entries behind the header."""
    for number, line in enumerate(text, start=2):
        yield read_event(line, number)


def _tell(header: ExportHeader, report: Report, told: int, output: Format) -> None:
    found = [{"log": _log(f.shard), "seq": f.seq, "problem": f.problem} for f in report.findings]
    if output in (Format.JSON, Format.YAML):
        said: dict[str, Any] = {
            "ok": not found,
            "service": header.service,
            "id": header.id,
            "logs": report.logs,
            "entries": report.entries,
            "older_than_the_chain": report.unchained,
            "forgotten": report.purged,
            "told_heads": told,
            "findings": found,
        }
        structured(said, output)
        return
    facts(
        [
            ("of", f"{header.service} {header.id}, {instant(header.at_ms)}"),
            ("logs", str(report.logs)),
            ("entries", str(report.entries)),
            ("forgotten", f"{report.purged}, their time was over" if report.purged else ""),
            (
                "unprotected",
                f"{report.unchained} from before the chain" if report.unchained else "",
            ),
            ("compared", f"{told} heads that others were told" if told else ""),
        ]
    )
    if found:
        table(["LOG", "SEQ", "PROBLEM"], [[str(cell) for cell in row.values()] for row in found])
    lines(["", "NOT OK" if found else "OK: every log is as it was written"])


def _log(shard: int) -> str:
    return "audit" if shard == AUDIT else f"changes {shard}"


def _outcome(entry: AuditEntry) -> str:
    if entry.kind is Kind.REFUSED:
        return f"{entry.outcome} x{entry.count}" if entry.count > 1 else entry.outcome
    return entry.outcome or ("unknown" if entry.kind is Kind.ACTION else "")
