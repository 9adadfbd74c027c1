"""Rates the entries of metering logs into a charge store, one batch per commit."""

from collections.abc import Awaitable, Callable, Sequence

from intertie.base.codec import decoder, encode
from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.billing.charges.store import ChargeStore
from intertie.billing.charges.usage import GrantState, GrantUsage, Record
from intertie.billing.metering.audit.grants import GrantMismatch, find_mismatch
from intertie.billing.metering.audit.reader import RecordReader
from intertie.billing.metering.errors import MeteringError
from intertie.billing.metering.intervals import month_of
from intertie.billing.metering.log.merkle import CompactRange
from intertie.billing.metering.observation import RunObservation
from intertie.billing.metering.verify import Leaf, hash_of
from intertie.billing.pricing.charges import Charge, ChargeKind
from intertie.billing.pricing.prices import PriceList
from intertie.errors import Reason, error
from intertie.model.meters import ENERGY_METER, METERS, USED_METERS

_FREE_METERS = {ENERGY_METER, *USED_METERS}
_RATED_METERS = _FREE_METERS | {name for name, meter in METERS.items() if meter.billable}
decode_state = decoder(GrantState)


class Rater:
    """Turns verified log entries into charges. Call one method at a time.

    Args:
        store: Receives the charges.
        find_grant: Returns the observation of a grant by digest, or None if it is unknown.
        prices: Returns a tariff by version, or None if it is unknown.
        clock: Dates the entries that have no valid grant.
        on_record: Receives each billed record's index and content, and a line that it belongs to.
    """

    def __init__(
        self,
        store: ChargeStore,
        find_grant: Callable[[str], Awaitable[RunObservation | None]],
        prices: Callable[[str], PriceList | None],
        clock: Clock,
        on_record: Callable[[int, Record, Charge], None] = lambda *_: None,
    ) -> None:
        self._store = store
        self._find_grant = find_grant
        self._prices = prices
        self._clock, self._on_record = clock, on_record
        self._read = RecordReader().read
        self._version = -1
        self._first_open = ("", 1)

    def replaying(
        self, store: ChargeStore, adjust: Callable[[RunObservation, str], RunObservation]
    ) -> "Rater":
        """Return a rater for another store. `adjust` changes each observation, given its digest."""

        async def find_grant(digest: str) -> RunObservation | None:
            observed = await self._find_grant(digest)
            return observed and adjust(observed, digest)

        return Rater(store, find_grant, self._prices, self._clock)

    async def rate(
        self, region: str, tree: CompactRange, leaves: Sequence[Leaf], *, wait: bool = False
    ) -> CompactRange:
        """Rate the entries that follow `tree` in a region's log, and return the new tree.

        Hidden entries are skipped. With `wait`, stop before a record with an unknown grant instead
        of refusing it.
        """
        await self._begin()
        if (await self._store.rated(region)).get(region, CompactRange()) != tree:
            raise StoreUnavailableError(f"another replica has rated the log of {region}")
        records = list(enumerate(map(self._parse, leaves), tree.size))
        cited = {record.get("grant_sha256", "") for _, record in records if record}
        states = await self._store.grant_states(list(cited))
        grants: dict[str, GrantUsage] = {}
        refused: list[Charge] = []
        for seq, record in records:
            if record is None:
                refused.append(self._refusal(region, seq, "non_canonical", {}))
            if not record:
                continue
            digest = record.get("grant_sha256", "")
            usage = grants.get(digest) or await self._load(digest, states.get(digest))
            if record.get("meter") in USED_METERS:  # It is never billed, so it is never refused.
                if usage is not None and not _check(region, record, usage):
                    grants[digest] = usage
                    usage.note(ChargeKind.INFO, record["meter"], seq, record)
                continue
            if usage is None and wait:
                leaves = leaves[: seq - tree.size]
                break
            if reason := _check(region, record, usage):
                refused.append(self._refusal(region, seq, reason, record))
            elif usage is not None:
                grants[digest] = usage
                for line in usage.add(seq, record):
                    self._on_record(seq, record, line)
        reached = tree.extend(map(hash_of, leaves))
        await self._commit(grants, refused, {region: reached})
        return reached

    async def recheck(self, *, only_exceeded: bool = False) -> None:
        """Apply the current limits to the grants whose runs had not ended when last rated."""
        after = ""
        while True:
            await self._begin()
            states = await self._store.open_grants(after, int(only_exceeded))
            if not states:
                return
            grants = {}
            for digest, state in states.items():
                usage = await self._load(digest, state)
                if usage is not None:
                    was_exceeded = usage.is_exceeded
                    usage.settle()
                    if usage.charges or was_exceeded or usage.observed.ended:
                        grants[digest] = usage
            if grants:
                await self._commit(grants, [], {})
            after = max(states)

    async def _begin(self) -> None:
        version = await self._store.version()
        if version != self._version:
            self._first_open = await self._store.first_open()
            self._version = version

    async def _commit(
        self, grants: dict[str, GrantUsage], charges: list[Charge], logs: dict[str, CompactRange]
    ) -> None:
        rows = []
        for digest, usage in grants.items():
            usage.settle()
            charges += usage.charges
            observed, state = usage.observed, encode(usage.state).decode()
            exceeded_ms = observed.until_ms if usage.is_exceeded else 0
            rows.append((digest, int(not observed.ended), exceeded_ms, state))
        await self._store.add(self._version, charges, rows, logs)
        self._version += 1

    def _parse(self, leaf: Leaf) -> Record | None:
        """Return a record, an empty one if it is not rated, or None if it is malformed."""
        if not isinstance(leaf, bytes):
            return {}
        try:
            record = self._read(leaf)
        except MeteringError:
            return None
        is_rated = record["kind"] == "run_end" or record.get("meter") in _RATED_METERS
        return record if is_rated and record["payer"] != record["region"] else {}

    async def _load(self, digest: str, stored: str | None) -> GrantUsage | None:
        observed = await self._find_grant(digest) if digest else None
        if observed is None:
            return None
        state = decode_state(stored.encode()) if stored else GrantState(dict(observed.labels))
        prices = self._prices(observed.grant.price_version)
        if prices is None:
            message = f"Grant {digest} cites the unknown tariff {observed.grant.price_version}."
            raise error(Reason.NOT_FOUND, message, remedy="Publish that tariff again.")
        return GrantUsage(state, observed, prices, self._first_open)

    def _refusal(self, region: str, seq: int, reason: str, record: Record) -> Charge:
        now_ms = self._clock.now().utc_ms
        month = month_of(min(record.get("start_ms", now_ms), now_ms))
        period, part = max((month, 1), self._first_open)
        return Charge(
            period=period,
            part=part,
            payer=record.get("payer", ""),
            project=record.get("project", ""),
            region=region,
            month=month,
            kind=ChargeKind.REFUSED,
            meter=record.get("meter", ""),
            sku=reason,
            quantity=record.get("quantity", 0),
            records=1,
            first_seq=seq,
            last_seq=seq,
        )


def _check(region: str, record: Record, usage: GrantUsage | None) -> str:
    """Return why a record cannot be billed under the grant that it cites, or ""."""
    if record["region"] != region:
        return GrantMismatch.OTHER_LOG.value
    if usage is None:
        return GrantMismatch.NO_GRANT.value
    is_free = "meter" not in record or record["meter"] in _FREE_METERS
    mismatch = find_mismatch(usage.observed.grant, {"meter": "", **record} if is_free else record)
    if mismatch is None or (is_free and mismatch is GrantMismatch.METER_NOT_GRANTED):
        return ""
    return mismatch.value
