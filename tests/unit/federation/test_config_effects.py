"""Settings of the federation, from the configuration to the decision that they change."""

import json

import pytest

from federation.adapters.replica_locations import read_locations, register_location
from federation.config import Config
from federation.domain.effects import SendAssignment
from intertie.errors import IntertieError
from intertie.formats.tariff_file import parse_tariff
from intertie.model.shards import AUDIT_SHARD
from serverlib.audit.wiring import Auditing
from serverlib.model.federation_session import OfferRequest
from serverlib.store.memory import MemoryStore
from tests.support.audit import CHANGES, LogHistory
from tests.support.configs import federation_config
from tests.support.federation import CoreHarness, all_of, messages


def replica(name: str, jurisdiction: str, *settings: str) -> Config:
    shared = ("store=postgresql://db/intertie", "blobs=/blobs", "keys_dir=/keys")
    election = ("replicas.address=10.0.0.1:7443", 'etcd.endpoints=["127.0.0.1:2379"]')
    identity = (f"replica={name}", f"jurisdiction={jurisdiction}")
    return federation_config(*identity, *shared, *election, *settings)


async def test_location_of_a_replica_counts_until_another_one_lists_it_as_retired() -> None:
    store = MemoryStore()
    await register_location(store, replica("r1", "DE"))
    await register_location(store, replica("r2", "US"))
    assert await read_locations(store, replica("r1", "DE")) == {"r1": "DE", "r2": "US"}
    retired = 'replicas.retired=["r2"]'
    assert await read_locations(store, replica("r1", "DE", retired)) == {"r1": "DE"}
    assert "r2" in await read_locations(store, replica("r2", "US", retired)), "it still runs"


@pytest.mark.parametrize(("timeout", "placed"), [("500ms", 1), ("2500ms", 0)])
def test_a_round_waits_for_a_slow_region_until_the_offer_timeout(timeout: str, placed: int) -> None:
    harness = CoreHarness(federation_config(f"timing.offer_timeout={timeout}").timing.as_timing())
    for region in ("eu", "us"):
        harness.connect(region)
        harness.renew(region)
    harness.submit()
    harness.advance(0.001)
    harness.offer(dict(messages(harness.effects, OfferRequest))["eu"])
    harness.advance(2)
    assert len(all_of(harness.effects, SendAssignment)) == placed


@pytest.mark.parametrize(
    ("meter", "setting"),
    [("compute-unit", "price_ceiling.compute_unit=2"), ("storage", "price_ceiling.storage=2")],
)
def test_ceiling_of_a_meter_refuses_only_higher_prices(meter: str, setting: str) -> None:
    def check(price: int) -> None:
        tariff = {"version": "v", "currency": "EUR", "rates": [{"meter": meter, "price": price}]}
        ceiling = federation_config(setting).price_ceiling.as_ceiling()
        ceiling.check(parse_tariff(json.dumps(tariff).encode(), "tariff"))

    check(2)
    with pytest.raises(IntertieError, match="ceiling"):
        check(3)


async def test_audit_log_is_kept_as_long_as_configured() -> None:
    history = LogHistory()
    for _ in range(14):
        await history.simulate_day()

    async def count_after_purge(keep: str) -> int:
        config = federation_config("audit.changes=8d", f"audit.keep={keep}").audit
        await Auditing(history.store, history.clock, lambda: CHANGES, config)._entries._sweep()
        return sum(event.shard == AUDIT_SHARD for event in (await history.export()).events)

    assert await count_after_purge("20d") > await count_after_purge("8d")
