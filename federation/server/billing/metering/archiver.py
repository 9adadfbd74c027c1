"""Archive the logs and grants of closed periods, then delete them from the store.

Each step is idempotent, and the logs are pruned last. A run that was interrupted is therefore
repeated by the next one. See docs/billing/retention.md.
"""

import asyncio
from collections.abc import Callable, Mapping
from urllib.parse import quote

from federation.server.billing.feed.expiry import FeedExpiry
from federation.server.billing.metering.grants import Grants
from federation.server.billing.metering.logs import LogCatalog, MeteringLogs
from federation.server.region.validation import origin_of
from intertie.base.logs import logger
from intertie.billing.metering.succession import encode_statements
from intertie.billing.pricing.prices import SignedPrices
from intertie.errors import IntertieError, Reason, error
from serverlib.blobs.archive import Archive
from serverlib.model.store import ShardHead

_log = logger(__name__)


class Archiver:
    """Moves what the last close has covered to the archive.

    Args:
        archive: The destination, or None if the federation has no archive.
        logs: The mirror.
        origins: Lists the logs and their keys.
        grants: The stored grants.
        prices: All tariffs, by version.
        feed: Expires the entries of the charge feed. Its store tells what is closed.
        heads: Returns the epochs of the task shards, which hold the grants.
    """

    def __init__(
        self,
        archive: Archive | None,
        logs: MeteringLogs,
        origins: LogCatalog,
        grants: Grants,
        prices: Mapping[str, SignedPrices],
        feed: FeedExpiry,
        heads: Callable[[], Mapping[int, ShardHead]],
    ) -> None:
        self._archive = archive
        self._logs = logs
        self._origins = origins
        self._grants = grants
        self._prices = prices
        self._charges = feed.store
        self._feed = feed
        self._heads = heads
        self._lock = asyncio.Lock()

    async def run(self) -> int:
        """Archive and prune, and return the number of entries and grants that were pruned.

        Raises:
            IntertieError: CONFIG_INVALID without an archive, or the error of the first log that
                failed. The other logs are archived first.
        """
        if self._archive is None:
            raise error(
                Reason.CONFIG_INVALID,
                "archive.url: the federation has no archive.",
                remedy="Set it to a directory or s3://BUCKET/PREFIX, and restart the federation.",
            )
        async with self._lock:
            if not (closes := await self._charges.closes(1)):
                return 0
            close, closed = closes[0], await self._charges.closed_sizes()
            copied: dict[str, int] = {}
            errors: list[IntertieError] = []
            for region, cited in close.logs.items():
                origin = origin_of(self._origins.trust_domain, region)
                head, size = await self._logs.head(origin), closed[region]
                # Invoices cite more than the closed entries, if the next period has begun.
                if size > head.pruned or cited.size > head.archived:
                    _log.info("archiving a metering log", origin=origin, closed=size)
                    try:
                        await self._logs.export(origin)
                        copied[origin] = size
                    except IntertieError as exc:
                        errors.append(exc)
            pruned = await self._prune(self._archive, close.closed_ms, copied) if copied else 0
            if not errors:
                pruned += await self._feed.run(self._archive, close)
        if errors:
            raise errors[0]
        return pruned

    async def _prune(self, archive: Archive, closed_ms: int, sizes: Mapping[str, int]) -> int:
        keys = self._grants.keys_file(self._origins.trust_domain)
        await archive.put([("trust.policy", self._origins.trust_file()), ("grant.keys", keys)])
        await archive.put([("key.successions", encode_statements(self._origins.successions()))])
        await archive.put(
            (f"prices/{quote(version, safe='')}.json", signed.envelope)
            for version, signed in self._prices.items()
        )
        # Grants follow the logs, so that each observation covers all archived usage of its run.
        counts = [await self._grants.export(head, closed_ms) for head in [*self._heads().values()]]
        counts += [await self._logs.prune(origin, size) for origin, size in sizes.items()]
        return sum(counts)
