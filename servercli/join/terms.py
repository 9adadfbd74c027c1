"""The lending policy and the tariff of a joining region, from options or from questions.

Both are saved in the region's directory, so a repeated join does not ask again.
"""

import hashlib
import re
import sys
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import typer

from intertie.base import lookup
from intertie.base.text_input import read_bytes, read_text
from intertie.cli.clients import run
from intertie.cli.printing import print_lines
from intertie.errors import IntertieError, invalid
from intertie.formats.lending_file import load_lending
from intertie.formats.tariff_file import parse_tariff
from intertie.identity.files import write_private
from intertie.model.money import parse_price
from intertie.sdk.client import Client
from intertie.sdk.membership.values import Join
from serverlib.setup.region_setup import LENDING_FILE, operator_context

TARIFF_FILE = "tariff.yaml"
NO_CURRENCY = "XTS"
"""The ISO 4217 code for testing, which a federation without prices uses."""
_PRICED = {
    "device": "one accelerator for one hour",
    "cpu": "one CPU core for one hour",
    "memory": "one GiB of memory for one hour",
}
_LENDING_HEADER = (
    "# Applies until `intertie pool lend FILE` sets a policy (docs/operate/run-a-region.md).\n"
)
_TARIFF_HEADER = (
    "# To change it, set a new version and publish the file (docs/billing/tariffs.md).\n"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class LendingOptions:
    """The options `--lend`, `--tariff` and `--free` of the region in `directory`."""

    directory: Path
    lend: str
    tariff: Path | None
    free: bool

    def check(self, *, required: bool) -> None:
        """Raise INVALID_FIELD for a bad option, or if one is `required` and nobody can be asked."""
        if self.tariff and self.free:
            raise invalid("--free", "cannot be combined with --tariff.")
        if self.lend:
            _lending_text(self.lend)
        if self.tariff:
            parse_tariff(read_bytes(self.tariff), str(self.tariff))
        if not required or sys.stdin.isatty():
            return
        if not self.lend and not lookup.exists(self.directory / LENDING_FILE):
            remedy = (
                "Pass a share such as --lend 50%, or a policy file (docs/operate/run-a-region.md)."
            )
            raise invalid("--lend", "is required for a region.", remedy=remedy)
        if not (self.tariff or self.free or lookup.exists(self.directory / TARIFF_FILE)):
            remedy = "Pass --tariff FILE with your prices (docs/billing/tariffs.md), or --free."
            raise invalid("--tariff", "is required for a region.", remedy=remedy)

    def save(self, region: str, currency: str) -> Path:
        """Ask for what is missing, write both files, and return the path of the tariff."""
        self.check(required=True)
        lending, tariff = self.directory / LENDING_FILE, self.directory / TARIFF_FILE
        if self.lend or not lookup.exists(lending):
            text = _lending_text(self.lend) if self.lend else _ask_lending()
            write_private(lending, (_LENDING_HEADER + text).encode())
        if self.tariff:
            write_private(tariff, read_bytes(self.tariff))
        elif self.free or not lookup.exists(tariff):
            prices = {} if self.free else _ask_prices(currency)
            write_private(tariff, _tariff_text(region, currency, prices).encode())
        return tariff


def apply_terms(terms: LendingOptions, joined: Join) -> None:
    """Save the terms of a region that has joined, and publish its tariff as its operator."""
    assert joined.federation is not None, "the request is approved"
    file = terms.save(joined.region, joined.federation.currency or NO_CURRENCY)
    tariff = read_bytes(file)
    version = parse_tariff(tariff, str(file)).version

    async def publish() -> None:
        async with Client.from_context(operator_context(joined.region)) as client:
            # These are the first prices of the region, so they change nothing.
            await client.metering.publish_tariff(tariff, allow_large_change=True)

    run(publish())
    lending = terms.directory / LENDING_FILE
    print_lines(
        [f"published the tariff {version} from {file}", f"the lending policy is in {lending}"]
    )


def free_tariff(name: str, currency: str) -> bytes:
    """Return the file of a tariff without prices, whose version is `NAME-free`."""
    return _tariff_text(name, currency, {}).encode()


def _lending_text(answer: str) -> str:
    """Return the policy for a percentage, or the validated content of a file."""
    found = re.fullmatch(r"(\d{1,3}(?:\.\d)?) ?%", answer.strip(), re.ASCII)
    if found and Decimal(found[1]) <= 100:
        return f"share: {Decimal(found[1]) / 100}\n"
    if not lookup.is_file(Path(answer)):
        raise invalid("--lend", f"{answer[:80]!r} is not a share from 0% to 100%, or a file.")
    load_lending(Path(answer))
    return read_text(Path(answer))


def _ask_lending() -> str:
    def parse(answer: str) -> str:
        try:
            return _lending_text(answer)
        except IntertieError as exc:
            raise typer.BadParameter(exc.message.removeprefix("--lend: ")) from None

    print_lines(["Your own tasks always come first, and you can reclaim capacity at any time."])
    question = "How much do you lend? A share such as 50%, or a policy file"
    return str(typer.prompt(question, value_proc=parse))


def _ask_prices(currency: str) -> dict[str, str]:
    def parse(answer: str) -> str:
        try:
            parse_price(answer, "price", currency)
        except IntertieError as exc:
            raise typer.BadParameter(exc.fields[0].description) from None
        return answer.strip()

    return {
        meter: typer.prompt(f"Price of {what}, in {currency}", value_proc=parse)
        for meter, what in _PRICED.items()
    }


def _tariff_text(region: str, currency: str, prices: dict[str, str]) -> str:
    rates = "".join(f"\n  - {{meter: {meter}, price: {price}}}" for meter, price in prices.items())
    # A version can never be used for other prices, so it is derived from them.
    version = hashlib.sha256(rates.encode()).hexdigest()[:8] if rates else "free"
    body = f"version: {region}-{version}\ncurrency: {currency}\nrates:{rates or ' []'}\n"
    return _TARIFF_HEADER + body
