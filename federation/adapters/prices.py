"""Load, sign and store price lists.

The federation has a default list, and each region may have its own. A list is signed and stored
under its version when it is first used. A version is immutable: reusing it with different prices is
an error. Without a price file, usage is free.
"""

from collections.abc import Mapping
from pathlib import Path

from federation.domain.billing.ceiling import NO_CEILING, PriceCeiling
from federation.domain.billing.price_changes import SIGNED_TARIFF
from federation.domain.effects import GLOBAL_SHARD
from federation.domain.routing.prices import NO_PRICES, Prices
from intertie.base.text_input import read_bytes
from intertie.billing.metering import canonical
from intertie.billing.metering.dsse import StatementSigner, open_envelope
from intertie.billing.pricing.prices import PAYLOAD_TYPE, PriceList, SignedPrices, sign_prices
from intertie.errors import IntertieError, Reason, error
from intertie.formats.tariff_file import parse_tariff
from intertie.model.money import minor_digits
from intertie.model.shards import MIRROR_SHARD
from serverlib.model.store import Put, ShardCommit, Store

PRICES = "prices"
DEFAULT_SETTING = "prices_file"


def read_prices(file: Path | None, by_region: Mapping[str, Path], currency: str = "") -> Prices:
    """Read the configured lists. Raises CONFIG_INVALID naming the setting and the file."""
    free = (
        PriceList(f"free-{currency}", currency, minor_digits(currency), {})
        if currency
        else NO_PRICES
    )
    common = _read(DEFAULT_SETTING, file) if file is not None else free
    if currency not in ("", common.currency):
        message = f"{DEFAULT_SETTING}: is in {common.currency}, but currency is {currency}."
        raise error(Reason.CONFIG_INVALID, message, remedy=f"Give the prices in {currency}.")
    regional = {region: _read(_setting(region), path) for region, path in by_region.items()}
    for region, own in regional.items():
        if own.currency != common.currency:
            raise error(
                Reason.CONFIG_INVALID,
                (
                    f"{_setting(region)}: is in {own.currency}, but {DEFAULT_SETTING} is in "
                    f"{common.currency}. "
                    "Routing compares prices and does not convert currencies."
                ),
                remedy=f"Give the region's prices in {common.currency}.",
            )
    return Prices(common, regional)


async def register_prices(
    store: Store, current: Prices, signer: StatementSigner, ceiling: PriceCeiling = NO_CEILING
) -> dict[str, SignedPrices]:
    """Sign and store any new lists in `current`, and return all stored lists by version.

    A stored list above the ceiling also gets its capped version, which the core uses instead.

    Raises:
        IntertieError: CONFIG_INVALID if a list in `current` is above the ceiling, or if its version
            is already stored with different prices.
    """
    lists: dict[str, SignedPrices] = {}
    for shard, kind in ((MIRROR_SHARD, PRICES), (GLOBAL_SHARD, SIGNED_TARIFF)):
        async for row in store.scan(shard, kind):
            payload = open_envelope(row.body, PAYLOAD_TYPE, signer.trusted + signer.revoked)
            lists[row.key] = SignedPrices(PriceList.from_fields(canonical.parse(payload)), row.body)
    configured = [(DEFAULT_SETTING, current.common)]
    configured += [(_setting(region), own) for region, own in sorted(current.by_region.items())]
    for setting, prices in configured:
        try:
            ceiling.check(prices)
        except IntertieError as exc:
            remedy = "Lower the price under a new version, or raise price_ceiling."
            raise error(Reason.CONFIG_INVALID, f"{setting}: {exc.message}", remedy=remedy) from None
    capped = [("price_ceiling", ceiling.apply(each.prices)) for each in lists.values()]
    puts: list[Put] = []
    for setting, prices in (*configured, *capped):
        stored = lists.get(prices.version)
        if stored is None:
            signed = lists[prices.version] = sign_prices(prices, signer)
            puts.append(Put(PRICES, prices.version, signed.envelope))
        elif not stored.prices.has_same_terms(prices):
            raise error(
                Reason.CONFIG_INVALID,
                f"{setting}: version {prices.version} is already stored with different prices.",
                remedy="Give the new prices a new version. Several regions may share one list.",
            )
    if puts:
        head = await store.acquire(MIRROR_SHARD)
        await store.commit([ShardCommit(MIRROR_SHARD, head.epoch, 0, puts)])
    return lists


def _setting(region: str) -> str:
    return f"region_prices.{region}"


def _read(setting: str, file: Path) -> PriceList:
    try:
        return parse_tariff(read_bytes(file), str(file))
    except (ValueError, IntertieError) as exc:
        raise error(
            Reason.CONFIG_INVALID,
            f"{setting}: {exc}",
            remedy="Check the file with `intertie bill tariff show`.",
        ) from None
