"""The price lists of regions: which one holds where, and what is refused of them."""

import json
from pathlib import Path
from typing import Any

import pytest

from federation.adapters.prices import read_prices, register_prices
from federation.config import Config
from federation.domain.routing.prices import NO_PRICES, Prices
from federation.server.metering.price_lists import PriceLists
from intertie.config import load
from intertie.errors import IntertieError, Reason
from intertie.metering.dsse import StatementSigner
from intertie.sdk.metering.client import PublishedPrices
from intertie.store.memory import MemoryStore

SIGNER = StatementSigner.from_seed(b"\5" * 32)


def listed(directory: Path, name: str, version: str, units: int = 1, currency: str = "EUR") -> Path:
    fields: dict[str, Any] = {
        "type": "intertie.prices/v1",
        "version": version,
        "currency": currency,
        "minor_digits": 2,
        "meters": ["cpu.held_core_ms"],
        "units": [units],
        "nanos": [0],
    }
    path = directory / name
    path.write_text(json.dumps(fields))
    return path


def test_a_region_has_its_own_list_or_that_of_the_federation(tmp_path: Path) -> None:
    common, own = listed(tmp_path, "a", "p1"), listed(tmp_path, "b", "eu-1", 2)
    prices = read_prices(common, {"eu": own})
    assert (prices.of("eu").version, prices.of("cn").version) == ("eu-1", "p1")
    assert read_prices(None, {}) == Prices(NO_PRICES, {})


@pytest.mark.parametrize(
    ("write", "why"),
    [
        (lambda directory: directory / "none", "No such file"),
        (lambda directory: listed(directory, "b", "eu-1", currency="CNY"), "is in CNY"),
        (lambda directory: listed(directory, "b", "eu-1", units=-1), "not a price list"),
    ],
    ids=["missing", "other currency", "negative"],
)
def test_what_is_no_list_for_this_federation_is_refused_by_the_name_of_its_region(
    tmp_path: Path, write: Any, why: str
) -> None:
    with pytest.raises(IntertieError) as caught:
        read_prices(listed(tmp_path, "a", "p1"), {"eu": write(tmp_path)})
    assert caught.value.reason is Reason.CONFIG_INVALID
    assert "region_prices.eu" in str(caught.value)
    assert why in str(caught.value)


def test_lists_of_regions_need_one_for_all_others(tmp_path: Path) -> None:
    own = listed(tmp_path, "b", "eu-1")
    for flags, why in (
        ([f"region_prices.eu={own}"], "prices_file is needed"),
        ([f"region_prices.EU={own}", f"prices_file={own}"], "'EU' is not a region id"),
    ):
        with pytest.raises(IntertieError, match=why):
            load(Config, flags=[f"state_dir={tmp_path}", *flags], environment={})


async def test_every_version_that_was_ever_used_stays_and_never_gets_other_prices(
    tmp_path: Path,
) -> None:
    store = MemoryStore()
    common, own = listed(tmp_path, "a", "p1"), listed(tmp_path, "b", "eu-1", 2)
    first = await register_prices(store, read_prices(common, {"eu": own, "de": own}), SIGNER)
    assert sorted(first) == ["eu-1", "p1"]
    newer = listed(tmp_path, "b", "eu-2", 3)
    second = await register_prices(store, read_prices(common, {"eu": newer}), SIGNER)
    assert {
        version: signed.prices.rates["cpu.held_core_ms"].units for version, signed in second.items()
    } == {"p1": 1, "eu-1": 2, "eu-2": 3}
    assert second["eu-1"] == first["eu-1"], "signed once"
    with pytest.raises(IntertieError, match=r"region_prices\.de: version eu-1 has had other"):
        await register_prices(
            store, read_prices(common, {"de": listed(tmp_path, "c", "eu-1", 9)}), SIGNER
        )


async def test_lists_are_shown_with_where_they_hold_and_old_ones_by_their_version(
    tmp_path: Path,
) -> None:
    store = MemoryStore()
    common = listed(tmp_path, "a", "p1")
    await register_prices(store, read_prices(listed(tmp_path, "o", "p0"), {}), SIGNER)
    held = read_prices(common, {"eu": listed(tmp_path, "b", "eu-1", 2), "de": common})
    lists = PriceLists(await register_prices(store, held, SIGNER), held)

    def opened(envelope: bytes) -> str:
        return PublishedPrices(envelope, common=False, regions=()).open([SIGNER.key]).version

    def shown(version: str = "") -> list[tuple[str, bool, list[str]]]:
        return [
            (opened(each.envelope), each.common, list(each.regions))
            for each in lists.to_pb(version)
        ]

    assert shown() == [("p1", True, ["de"]), ("eu-1", False, ["eu"])]
    assert shown("p0") == [("p0", False, [])]
    with pytest.raises(IntertieError) as caught:
        lists.to_pb("p9")
    assert caught.value.reason is Reason.NOT_FOUND


async def test_two_regions_cannot_have_other_prices_under_one_version(tmp_path: Path) -> None:
    lists = {"de": listed(tmp_path, "b", "v", 2), "eu": listed(tmp_path, "c", "v", 3)}
    with pytest.raises(IntertieError, match=r"region_prices\.eu"):
        await register_prices(
            MemoryStore(), read_prices(listed(tmp_path, "a", "p1"), lists), SIGNER
        )
