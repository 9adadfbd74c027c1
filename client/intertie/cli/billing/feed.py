"""`intertie bill feed`: copy the charge feed as CloudEvents in JSON Lines."""

import asyncio
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.cli.clients import call_api, open_client
from intertie.cli.printing import print_notice, print_status, should_show_progress, write_log
from intertie.errors import IntertieError
from intertie.identity.files import write_private
from intertie.sdk.connection import is_retryable
from intertie.sdk.metering.client import MeteringClient
from intertie.sdk.metering.feed import FeedCopy, open_feed_copy
from intertie.sdk.metering.grants import KEYS, read_keys
from intertie.sdk.metering.successions import update_successions

_RETRY_PAUSE_S = 1.0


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
    """Write each change to what a payer owes, priced and signed, as CloudEvents in JSON Lines.

    The entries that an invoice covers add up to its amount due. A project gets its own entries,
    an operator its sales, and the role billing-reader all. You can kill the command at any time:
    --out gets each entry once. Standard output may repeat the last page, with the same IDs.

    If a restore of the federation loses entries, --out gets a line that reverses each of them.
    Without --out, the command then fails.

    Example: intertie bill feed --cursor feed.cursor --out feed.jsonl --follow
    """
    reader = _Reader(
        keys_file=grant_keys or cursor.parent / KEYS,
        may_pin=grant_keys is None,
        payer=payer,
        region=region,
        follow=follow,
        skip_expired=skip_expired,
        shows_progress=out is not None and should_show_progress(),
    )
    with open_feed_copy(cursor, out or write_log) as copy:
        call_api(open_client(ctx), lambda client: reader.run(client.metering, copy))


@dataclass(frozen=True, slots=True, kw_only=True)
class _Reader:
    """The options of the command. With `may_pin`, a missing `keys_file` is downloaded."""

    keys_file: Path
    may_pin: bool
    payer: str
    region: str
    follow: bool
    skip_expired: bool
    shows_progress: bool

    async def run(self, client: MeteringClient, copy: FeedCopy) -> None:
        while True:
            try:
                return await self._read(client, copy)
            except IntertieError as exc:
                # The stream outlasts an outage by itself, but the calls for the keys do not.
                if not self.follow or not is_retryable(exc):
                    raise
            await asyncio.sleep(_RETRY_PAUSE_S)

    async def _read(self, client: MeteringClient, copy: FeedCopy) -> None:
        if self.may_pin and not lookup.exists(self.keys_file):
            write_private(self.keys_file, await client.grant_keys())
            print_notice(
                f"notice: {self.keys_file} came from the federation; verify its fingerprints "
                "independently."
            )
        pinned = read_keys(self.keys_file)
        pages = client.feed(
            copy.progress.cursor,
            payer=self.payer,
            region=self.region,
            follow=self.follow,
            skip_expired=self.skip_expired,
            accept_void=copy.can_reverse,
        )
        async with aclosing(pages):
            async for envelope, cursor in pages:
                # A stream can last for months, so its key may be rotated or revoked meanwhile.
                successions = await update_successions(client, self.keys_file.parent)
                keys = successions.statement_keys(pinned)
                if voided := copy.add(envelope, cursor, keys, skip_expired=self.skip_expired):
                    print_notice(
                        f"warning: a restore of the federation has lost entries {voided[0]} to "
                        f"{voided[-1]}; the new lines with x_Reverses cancel them."
                    )
                if self.shows_progress:
                    print_status(f"entry {copy.progress.sequence}")
