"""Load, sign and store price lists.

The federation has a default list, and each region may have its own. A list is signed and stored
under its version when it is first used. A version is immutable: reusing it with different prices is
an error. Without a price file, usage is free.
"""

import json
from collections.abc import Mapping
from pathlib import Path

from federation.adapters.mirror.rows import SHARD
from federation.domain.routing.prices import NO_PRICES, Prices
from intertie.billing.prices import PAYLOAD_TYPE, PriceList, SignedPrices
from intertie.errors import IntertieError, Reason, error
from intertie.metering import canonical
from intertie.metering.dsse import StatementSigner, open_envelope
from intertie.ports import Put, ShardCommit, Store

PRICES = "prices"
DEFAULT_SETTING = "prices_file"


def read_prices(file: Path | None, by_region: Mapping[str, Path]) -> Prices:
    """Read the configured lists. Raises CONFIG_INVALID naming the setting and the file."""
    common = _read(DEFAULT_SETTING, file) if file is not None else NO_PRICES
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
    store: Store, current: Prices, signer: StatementSigner
) -> Mapping[str, SignedPrices]:
    """Sign and store any new lists in `current`, and return all stored lists by version.

    Raises:
        IntertieError: CONFIG_INVALID if a version is already stored with different prices.
    """
    lists: dict[str, SignedPrices] = {}
    async for row in store.scan(SHARD, PRICES):
        payload = open_envelope(row.body, PAYLOAD_TYPE, [signer.key])
        lists[row.key] = SignedPrices(PriceList.from_fields(canonical.parse(payload)), row.body)
    configured = [(DEFAULT_SETTING, current.common)]
    configured += [(_setting(region), own) for region, own in sorted(current.by_region.items())]
    puts: list[Put] = []
    for setting, prices in configured:
        stored = lists.get(prices.version)
        if stored is None:
            envelope = signer.sign(PAYLOAD_TYPE, canonical.encode(prices.to_fields()))
            lists[prices.version] = SignedPrices(prices, envelope)
            puts.append(Put(PRICES, prices.version, envelope))
        elif stored.prices != prices:
            raise error(
                Reason.CONFIG_INVALID,
                f"{setting}: version {prices.version} is already stored with different prices.",
                remedy="Give the new prices a new version. Several regions may share one list.",
            )
    if puts:
        head = await store.acquire(SHARD)
        await store.commit([ShardCommit(SHARD, head.epoch, 0, puts)])
    return lists


def _setting(region: str) -> str:
    return f"region_prices.{region}"


def _read(setting: str, file: Path) -> PriceList:
    try:
        return PriceList.from_fields(json.loads(file.read_text(encoding="utf-8")))
    except (OSError, ValueError, IntertieError) as exc:
        raise error(
            Reason.CONFIG_INVALID,
            f"{setting}: {file}: {exc}",
            remedy="See the schema of price lists (intertie schema prices).",
        ) from None
