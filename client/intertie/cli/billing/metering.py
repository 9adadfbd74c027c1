"""`intertie bill metering ...`: pull logs, get receipts, and adjust usage."""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import Note, NoteKey
from intertie.billing.metering.log.trust import Trust, parse_trust
from intertie.cli.clients import call_api, open_client, open_pool, run
from intertie.cli.options import Format, Output, TrustFile
from intertie.cli.printing import (
    print_document,
    print_lines,
    print_notice,
    print_result,
    print_structured,
    print_table,
    should_show_progress,
)
from intertie.errors import Reason, error
from intertie.identity.files import make_private_directory, write_private
from intertie.sdk.client import Client
from intertie.sdk.metering.directory import TRUST, LogDirectory, read_saved
from intertie.sdk.metering.grants import KEYS, fetch_grants
from intertie.sdk.metering.pull import PullResult, pull_log

app = typer.Typer(no_args_is_help=True, help="Pull, correct and archive metering logs.")

PartnerLog = Annotated[
    str, typer.Option(metavar="NAME", help="Use the log that your region keeps for this partner.")
]


@app.command("pull")
def pull_(
    ctx: typer.Context,
    directory: Annotated[
        Path, typer.Argument(metavar="DIR", help="Directory that stores the logs.")
    ],
    origin: Annotated[str, typer.Option("--origin", help="Pull only this log.")] = "",
    policy: TrustFile = None,
    output: Output = Format.TABLE,
) -> None:
    """Download new entries of the metering logs that you may read, and verify their signatures.

    The grants that the records refer to are downloaded too. Verification uses DIR/trust.policy (or
    --trust) and DIR/grant.keys. The first pull downloads both files from the federation, so
    confirm their fingerprints (intertie bill metering trust) with the operators. Later pulls
    follow rotated keys, and save the proof in DIR/key.successions.

    Example: intertie bill metering pull ./logs
    """
    grant_count = 0

    async def call() -> list[PullResult]:
        nonlocal grant_count
        async with open_client(ctx) as client:
            trust = await _trust(client, directory, policy)
            origins = [origin] if origin else await _origins(client)
            results = [await _pull(client, directory, name, trust) for name in origins]
            grant_count = await _fetch(client, directory, origins)
            return results

    pulled = run(call())
    if output.is_structured:
        logs = [
            {"origin": p.cursor.origin, "size": p.cursor.size, "pulled": p.entries} for p in pulled
        ]
        print_structured({"logs": logs, "grants": grant_count}, output)
    elif output is Format.NAME:
        print_lines(p.cursor.origin for p in pulled)
    else:
        rows = [[p.cursor.origin, str(p.entries), str(p.cursor.size)] for p in pulled]
        print_table(["LOG", "PULLED", "SIZE"], rows)
        print_lines(["", f"grants pulled: {grant_count}"])


async def _trust(client: Client, directory: Path, policy: Path | None) -> Trust:
    path = directory / TRUST
    if policy is not None:
        data = read_saved(policy)
    elif lookup.exists(path):
        data = read_saved(path)
    else:
        data = await client.metering.trust_file()
        print_notice(
            f"notice: {path} came from the federation; verify its fingerprints independently."
        )
    trust = parse_trust(data.decode("utf-8", "replace"))
    make_private_directory(directory)
    write_private(path, data)
    return trust


async def _fetch(client: Client, directory: Path, origins: Sequence[str]) -> int:
    """Fetch the missing grants, and the keys that sign them if the directory is new."""
    path = directory / KEYS
    if not lookup.exists(path):
        write_private(path, await client.metering.grant_keys())
        print_notice(
            f"notice: {path} came from the federation; verify its fingerprints independently."
        )
    logs = [LogDirectory(directory, origin) for origin in origins]
    return await fetch_grants(client.metering, directory, logs)


async def _origins(client: Client) -> list[str]:
    notes = await client.metering.checkpoints()
    origins = sorted(LogCheckpoint.parse(Note.parse(note).text).origin for note in notes)
    if not origins:
        raise error(
            Reason.NOT_FOUND,
            "There is no log with a cosigned checkpoint that you may read.",
            remedy="Wait until a region has cosigned records.",
        )
    return origins


async def _pull(client: Client, directory: Path, origin: str, trust: Trust) -> PullResult:
    log = LogDirectory(directory, origin)
    cursor = log.cursor()
    log.begin(cursor)
    reported = 0

    def on_progress(done: int, size: int) -> None:
        nonlocal reported
        if should_show_progress() and done - reported >= size // 10:
            reported = done
            print_notice(f"{origin}: {done} of {size} entries")

    return await pull_log(client.metering, cursor, log, trust, on_progress, directory=directory)


@app.command()
def receipt(
    ctx: typer.Context,
    seq: Annotated[int, typer.Argument(metavar="SEQ", min=0, help="Index of the record.")],
    origin: Annotated[
        str, typer.Option("--origin", help="Log name. Required if there are several.")
    ] = "",
    out: Annotated[
        Path | None, typer.Option("--out", metavar="FILE", help="Write the receipt to this file.")
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Get the receipt of a record: a proof of inclusion that you can check offline.

    Example: intertie bill metering receipt 42 --out receipt.txt
    """

    async def call() -> bytes:
        async with open_client(ctx) as client:
            return await client.metering.receipt(origin or await _only_origin(client), seq)

    data = run(call())
    if out is not None:
        out.write_bytes(data)
        print_result({"file": str(out)}, output, [f"wrote {out}"])
    elif output.is_structured:
        print_structured({"receipt": data.decode()}, output)
    else:
        print_document(data.decode())


async def _only_origin(client: Client) -> str:
    origins = await _origins(client)
    if len(origins) > 1:
        raise error(
            Reason.INVALID_FIELD,
            f"There are {len(origins)} logs: {', '.join(origins[:8])}.",
            remedy="Select one with --origin.",
        )
    return origins[0]


@app.command()
def trust(
    ctx: typer.Context,
    grant_keys: Annotated[
        bool,
        typer.Option(
            "--grant-keys", help="Print the keys that sign grants and statements instead."
        ),
    ] = False,
    output: Output = Format.TABLE,
) -> None:
    """Print the public keys that verify metering logs (the trust file), with their fingerprints.

    Example: intertie bill metering trust > trust.policy
    """

    async def call() -> bytes:
        async with open_client(ctx) as client:
            if grant_keys:
                return await client.metering.grant_keys()
            return await client.metering.trust_file()

    text = run(call()).decode()
    if output.is_structured:
        print_structured({"grant_keys" if grant_keys else "trust": text}, output)
    else:
        print_document(text)


@app.command()
def adjust(
    ctx: typer.Context,
    seq: Annotated[
        int, typer.Argument(metavar="SEQ", min=0, help="Index of the record to correct.")
    ],
    quantity: Annotated[
        int, typer.Option("--by", metavar="N", help="Signed change, in the meter's base unit.")
    ],
    reason: Annotated[str, typer.Option("--reason", help="Reason, stored in the new record.")],
    partner: PartnerLog = "",
    output: Output = Format.TABLE,
) -> None:
    """Correct a usage record in your region by appending an adjustment record.

    Example: intertie bill metering adjust 42 --by -60000 --reason "the node was idle"
    """
    rid = call_api(
        open_pool(ctx),
        lambda client: client.create_adjustment(seq, quantity, reason, partner=partner),
    )
    print_result({"rid": rid}, output, [rid])


@app.command()
def archive(ctx: typer.Context, output: Output = Format.TABLE) -> None:
    """Move the usage records and signed prices of closed months to the federation's archive now.

    The federation also does this every hour. Archived records can still be pulled and proved.

    Example: intertie bill metering archive
    """
    if should_show_progress():
        print_notice("archiving closed periods; the federation's log shows the progress")
    logs = call_api(open_client(ctx), lambda client: client.metering.archive())
    if output.is_structured:
        items = [{"origin": name, "size": size, "archived": n} for name, size, n in logs]
        print_structured({"logs": items}, output)
    elif output is Format.NAME:
        print_lines(name for name, _, _ in logs)
    else:
        rows = [[name, str(n), str(size - n)] for name, size, n in logs]
        print_table(["LOG", "ARCHIVED", "IN STORE"], rows)


@app.command("rotate-key")
def rotate_key(ctx: typer.Context, partner: PartnerLog = "", output: Output = Format.TABLE) -> None:
    """Replace the key that signs your region's log. Earlier records and receipts stay valid.

    Verifiers follow to the new key by themselves. Afterwards, back up the region.

    Example: intertie bill metering rotate-key
    """
    key = NoteKey.parse(
        call_api(open_pool(ctx), lambda client: client.rotate_log_key(partner=partner))
    )
    if output.is_structured:
        print_structured({"vkey": key.vkey, "fingerprint": key.fingerprint}, output)
    else:
        print_lines([f"# current key of {key.name}  {key.fingerprint}", f"log {key.vkey}"])
    print_notice("notice: back up the region now; older backups do not contain the new key.")
