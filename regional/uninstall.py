"""Check whether a stopped region can be removed without losing usage (docs/operate/install.md)."""

import sys

from intertie.model.partners import federation_of_task
from regional.config import Config
from regional.domain.rows import RUN, SHARD
from regional.metering.store import LogStore
from serverlib.store.open import open_store


async def count_unsent(config: Config) -> int:
    """Count the runs and metering records that the own federation has not acknowledged.

    Those of partners do not count, because a dead partner must not prevent an uninstallation.

    Raises:
        IntertieError: See `open_store`.
    """
    store = open_store(config.store_url)
    try:
        count = sum([not federation_of_task(row.key) async for row in store.scan(SHARD, RUN)])
        log = LogStore(store, dict, config.origin, config.region)
        if config.federation.endpoints:
            return count + await log.count_unwitnessed()
        count += len(await log.pending(sys.maxsize))
        return count
    finally:
        await store.close()
