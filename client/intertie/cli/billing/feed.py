"""`intertie bill feed`: copy the charge feed as CloudEvents in JSON Lines."""

from contextlib import aclosing
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.clients import open_client, run
from intertie.cli.printing import print_notice, print_status, should_show_progress, write_log
from intertie.identity.files import write_private
from intertie.sdk.metering.feed import FeedCopy, open_feed_copy
from intertie.sdk.metering.grants import KEYS, read_keys


def feed(
    ctx: typer.Context,
    cursor: Annotated[
        Path,
        typer.Option(metavar="FILE", help="Keeps the position. A new file starts at entry 1."),
    ],
    out: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Append to this file. Default: standard output."),
    ] = None,
    follow: Annotated[
        bool, typer.Option("-f", "--follow", help="Wait for new entries, and outlast outages.")
    ] = False,
    payer: Annotated[str, typer.Option(help="Read the feed of this payer.")] = "",
    region: Annotated[str, typer.Option(help="Read the sales of this region.")] = "",
    grant_keys: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Trusted keys. Default: grant.keys beside the cursor."),
    ] = None,
    skip_expired: Annotated[
        bool,
        typer.Option("--skip-expired", help="Start a new cursor at the oldest entry that is kept."),
    ] = False,
) -> None:
    """Write the priced and signed changes to what payers owe, as CloudEvents in JSON Lines.

    The entries that an invoice covers add up to its amount due. A project gets its own entries,
    an operator its sales, and the role billing-reader all. You can kill the command at any time:
    --out gets each entry once. Standard output may repeat the last page, with the same IDs.

    Example: intertie bill feed --cursor feed.cursor --out feed.jsonl --follow
    """
    keys_file = grant_keys or cursor.parent / KEYS

    async def read(copy: FeedCopy) -> None:
        async with open_client(ctx) as client:
            if grant_keys is None and not keys_file.exists():
                write_private(keys_file, await client.metering.grant_keys())
                print_notice(
                    f"notice: {keys_file} came from the federation; verify its fingerprints "
                    "independently."
                )
            keys = read_keys(keys_file)
            pages = client.metering.feed(
                copy.progress.cursor,
                payer=payer,
                region=region,
                follow=follow,
                skip_expired=skip_expired,
            )
            async with aclosing(pages):
                async for envelope, position in pages:
                    if voided := copy.add(envelope, position, keys, skip_expired=skip_expired):
                        print_notice(
                            f"warning: a restore of the federation has voided entries {voided[0]} "
                            f"to {voided[-1]}; remove them from your books."
                        )
                    if out is not None and should_show_progress():
                        print_status(f"{out}: entry {copy.progress.sequence}")

    with open_feed_copy(cursor, out or write_log) as copy:
        run(read(copy))
