"""`intertie bill prices`: show the price lists that the federation signed."""

from base64 import b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import typer

from intertie.billing.prices import PriceList
from intertie.cli.clients import open_client, run
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_lines, print_notice, print_structured, print_table
from intertie.model.meters import METERS
from intertie.sdk.metering.client import PublishedPrices
from intertie.sdk.metering.grants import parse_keys, read_keys


@dataclass(frozen=True, slots=True)
class _VerifiedPrices:
    """A verified price list and the regions that use it."""

    prices: PriceList
    published: PublishedPrices

    @property
    def regions_text(self) -> str:
        """The regions that currently use this list, as text."""
        explicit = ", ".join(self.published.regions)
        others = "all others" if explicit else "all"
        return ", ".join(filter(None, (explicit, others if self.published.common else "")))


def prices(
    ctx: typer.Context,
    version: Annotated[
        str,
        typer.Argument(
            metavar="[VERSION]", help="A version from a statement. Default: the current lists."
        ),
    ] = "",
    grant_keys: Annotated[
        Path | None,
        typer.Option("--grant-keys", metavar="KEYS", help="File of trusted signing keys."),
    ] = None,
    output: Output = Format.TABLE,
) -> None:
    """Show the price lists of the federation and its regions, and verify their signatures."""

    async def call() -> tuple[list[PublishedPrices], bytes]:
        async with open_client(ctx) as client:
            return await client.metering.price_lists(version), await client.metering.grant_keys()

    published, federation_keys = run(call())
    if grant_keys is None:
        print_notice(
            "the signing keys came from the federation; to use your own, pass --grant-keys."
        )
    keys = read_keys(grant_keys) if grant_keys else parse_keys(federation_keys, "grant keys")
    price_lists = [_VerifiedPrices(item.open(keys), item) for item in published]
    if output in (Format.JSON, Format.YAML):
        print_structured({"prices": [_json(item) for item in price_lists]}, output)
    elif output is Format.NAME:
        print_lines(item.prices.version for item in price_lists)
    else:
        print_table(["VERSION", "REGIONS", "METER", "PRICE", "UNIT"], list(_rows(price_lists)))


def _rows(price_lists: list[_VerifiedPrices]) -> Iterator[list[str]]:
    for item in price_lists:
        regions = item.regions_text or "none (superseded)"
        if not item.prices.rates:
            yield [item.prices.version, regions, "all meters are free", "", ""]
        for meter, rate in sorted(item.prices.rates.items()):
            yield [item.prices.version, regions, meter, str(rate), METERS[meter].pricing_unit]


def _json(item: _VerifiedPrices) -> dict[str, Any]:
    return {
        "list": item.prices.to_fields(),
        "common": item.published.common,
        "regions": list(item.published.regions),
        "envelope": b64encode(item.published.envelope).decode(),
    }
