"""The device time that a region has lent to each partner, by day.

The own federation never sees a partner's log, so the region adds up these totals for its report by
home. They change in the transaction that appends the records. They are no part of a log, so they
stay when it is pruned, and when the partner leaves.
"""

import json
from collections import Counter
from collections.abc import Iterable

from intertie.model.days import day_of
from intertie.model.meters import DEVICE_METER
from intertie.model.shards import METERING_LOG_SHARD
from regional.domain.rows import PARTNERS_PENDING, PENDING, SHARD, federation_of_pending
from serverlib.model.store import Put, Store

LENT = "lent"
"""The kind of the rows. A key is `<day>/<partner>`, and a body is device-milliseconds."""


async def lent_updates(store: Store, partner: str, records: Iterable[bytes]) -> list[Put]:
    """Return the rows of a partner's totals, with the device time of these records added."""
    updates = []
    for day, device_ms in _device_ms_by_day(records).items():
        key = f"{day}/{partner}"
        before = int(await store.get(METERING_LOG_SHARD, LENT, key) or b"0")
        updates.append(Put(LENT, key, str(before + device_ms).encode()))
    return updates


async def read_lent(store: Store, since: str, until: str) -> dict[str, int]:
    """Return the device-milliseconds by partner, from the day `since` up to, but without, `until`.

    Pending records count too, because a log waits for as long as its partner is unreachable.
    """
    totals = Counter[str]()
    async for row in store.scan(METERING_LOG_SHARD, LENT, after=since):
        day, _, partner = row.key.partition("/")
        if day >= until:
            break
        totals[partner] += int(row.body)
    async for row in store.scan(SHARD, PENDING, after=PARTNERS_PENDING):
        for day, device_ms in _device_ms_by_day([row.body]).items():
            if since <= day < until:
                totals[federation_of_pending(row.key)] += device_ms
    return dict(totals)


def _device_ms_by_day(records: Iterable[bytes]) -> Counter[str]:
    """A record counts on the day on which its interval starts, as it does in an invoice."""
    totals = Counter[str]()
    for record in map(json.loads, records):
        if record["kind"] in ("usage", "adjustment") and record["meter"] == DEVICE_METER:
            totals[day_of(record["start_ms"])] += record["quantity"]
    return totals
