"""Check whether a stopped region can be removed without losing usage (docs/operate/install.md)."""

from intertie.billing.metering.log.checkpoint import LogCheckpoint
from intertie.billing.metering.log.note import Note
from intertie.billing.metering.records import parse_record
from regional.config import Config
from regional.domain.rows import PENDING, RUN, SHARD, federation_of_pending
from regional.metering.store import LogStore
from serverlib.store.open import open_store


async def count_unsent(config: Config) -> int:
    """Count the runs and metering records that the federation has not acknowledged.

    Raises:
        IntertieError: See `open_store`.
    """
    store = open_store(config.store_url)
    try:
        count = sum([1 async for _ in store.scan(SHARD, RUN)])
        pending = store.scan(SHARD, PENDING)
        count += sum([1 async for row in pending if not federation_of_pending(row.key)])
        if config.federation.endpoints:
            log = LogStore(store, dict, config.origin, config.region)
            note = await log.cosigned()
            cosigned = LogCheckpoint.parse(Note.parse(note).text).size if note else 0
            async for page in log.leaves(cosigned, (await log.load()).size):
                count += sum(parse_record(leaf)["kind"] != "heartbeat" for leaf in page)
        return count
    finally:
        await store.close()
