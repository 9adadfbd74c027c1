"""Generates a month of signed metering logs with their grants and tariffs."""

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import cached_property
from itertools import islice
from pathlib import Path

from federation.adapters.prices import PRICES
from federation.domain.billing.ledger import SETTLEMENT, RunTimeReservation
from federation.domain.rows import GRANT
from federation.server.billing.closing import Issuer
from intertie.api.metering.v1 import metering_service_pb2 as pb
from intertie.api.metering.v1.metering_service_pb2_grpc import MeteringServiceStub
from intertie.base.clock import SystemClock
from intertie.base.codec import encode
from intertie.billing.charges.rater import Rater
from intertie.billing.charges.store import ChargeStore
from intertie.billing.metering import canonical
from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.dsse import StatementSigner
from intertie.billing.metering.grant import Grant, sign_grants
from intertie.billing.metering.grant_file import encode_grant_file
from intertie.billing.metering.intervals import RunTime
from intertie.billing.metering.log import checkpoint
from intertie.billing.metering.log.merkle import CompactRange, consistency_proof, leaf_hash
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, Signer
from intertie.billing.metering.log.trust import Trust, format_trust
from intertie.billing.metering.observation import RunObservation, with_tolerance
from intertie.billing.pricing.prices import PAYLOAD_TYPE, PriceList
from intertie.model.money import Money
from intertie.model.names import shard_of_id
from intertie.model.shards import MIRROR_SHARD
from intertie.model.states import Outcome, Party
from intertie.model.token import Epoch
from intertie.sdk.metering import grants as pulled
from intertie.sdk.metering.directory import GRANTS, TRUST, LogDirectory
from regional.domain import metering_records
from serverlib.metering.witness import build_request
from serverlib.model.store import Change, Put, ShardCommit, Store
from tests.support.metering import nodes_of

DOMAIN = "intertie.example"
MINUTE_MS, DAY_MS = 60_000, 86_400_000
CPU, MEMORY = "cpu.held_core_ms", "mem.held_mib_ms"
Tamper = Callable[[str, Iterator[metering_records.Body]], Iterable[metering_records.Body]]


@dataclass
class Month:
    """Tasks spread over 28 days. Task n has the payer and the region number n, modulo their counts.

    A task has `2 * minutes + 1` records, and a label `team` unless n is a multiple of 5. Each
    region has its own tariff, which credits reclaimed time. Every seventh task is reclaimed.

    Attributes:
        currencies: The currency of each region's tariff, if it is not EUR.
        team: The start of each value of the label.
        tamper: Changes the records of a region before they are signed.
    """

    period: str = "2026-01"
    payers: Sequence[str] = ("acme", "beta", "demo")
    regions: Sequence[str] = ("eu", "us", "asia", "south")
    tasks: int = 24
    minutes: int = 3
    team: str = "team"
    currencies: dict[str, str] = field(default_factory=dict)
    tamper: Tamper = lambda _, bodies: bodies
    signer: StatementSigner = field(default_factory=lambda: StatementSigner.from_seed(b"\3" * 32))

    @cached_property
    def start_ms(self) -> int:
        return (
            int(datetime.fromisoformat(f"{self.period}-01").replace(tzinfo=UTC).timestamp()) * 1000
        )

    @property
    def issuer(self) -> Issuer:
        return Issuer(DOMAIN, self.signer)

    @cached_property
    def prices(self) -> dict[str, PriceList]:
        """The tariffs by version."""
        lists = {}
        for n, region in enumerate(self.regions):
            currency = self.currencies.get(region, "EUR")
            rates = {
                CPU: Money(currency, 1 + n, 370_000_000),
                MEMORY: Money(currency, 0, 5_300_000),
            }
            version = f"{region}-1"
            lists[version] = PriceList(version, currency, 2, rates, reclaim_credit_percent=100)
        return lists

    @cached_property
    def observations(self) -> dict[str, RunObservation]:
        """The observation of each task's grant, by digest."""
        found = (self.observation(n) for n in range(self.tasks))
        return {observed.grant.sha256: observed for observed in found}

    def observation(self, n: int) -> RunObservation:
        """Return the grant of task n, with its observation."""
        start_ms = self.start_ms + n * 28 * DAY_MS // self.tasks // MINUTE_MS * MINUTE_MS
        payer, region = self.payers[n % len(self.payers)], self.regions[n % len(self.regions)]
        grant = Grant(
            task=f"{n % 64:02x}-00000000-0000-7000-8000-{n:06x}000000",
            epoch="1-1",
            region=region,
            project=payer,
            payer=payer,
            spec_sha256="cd" * 32,
            resources={CPU: 1_000 * (1 + n % 13), MEMORY: 1_000 * 1_024 * (1 + n % 11)},
            price_version=f"{region}-1",
            policy_sha256="ab" * 32,
            not_after_ms=start_ms + DAY_MS,
            assigned_ms=start_ms,
        )
        ran_ms = self.minutes * MINUTE_MS
        return RunObservation(
            grant=grant,
            until_ms=start_ms + ran_ms,
            ended=True,
            billable_ms=with_tolerance(ran_ms),
            labels={"team": f"{self.team}-{n % 5}"} if n % 5 else {},
        )

    def bodies(self, n: int) -> Iterator[metering_records.Body]:
        """Yield the honest records of task n."""
        grant, ran_ms = self.observation(n).grant, self.minutes * MINUTE_MS
        key = metering_records.MeteredRunKey(
            region=grant.region,
            project=grant.project,
            payer=grant.payer,
            principal="p-1",
            task=grant.task,
            run="1-1.1",
            rank=0,
            node="n1",
            grant_sha256=grant.sha256,
        )
        for minute in range(self.minutes):
            start_ms = grant.assigned_ms + minute * MINUTE_MS
            span = metering_records.Span(start_ms, start_ms + MINUTE_MS, MINUTE_MS)
            for meter, rate in grant.resources.items():
                yield metering_records.usage(
                    key, span, meter=meter, interval=minute + 1, quantity=rate * 60
                )
        lost_ms = 0 if n % 7 < 6 else MINUTE_MS
        yield metering_records.run_end(
            key,
            metering_records.Span(grant.assigned_ms, grant.assigned_ms + ran_ms, ran_ms),
            outcome=Outcome.RECLAIMED if lost_ms else Outcome.SUCCEEDED,
            time=RunTime(ran_ms - lost_ms, lost_ms, lost_ms),
            cause=Party.OWNER if lost_ms else Party.TASK,
            complete=True,
        )

    def leaves(self, region: str) -> Iterator[bytes]:
        """Yield the entries of a region's log."""
        numbers = range(self.regions.index(region), self.tasks, len(self.regions))
        honest = (body for n in numbers for body in self.bodies(n))
        for seq, body in enumerate(self.tamper(region, honest)):
            yield metering_records.seal(
                body, seq=seq, recorded_ms=body["end_ms"], salt=f"{seq:032x}"
            )

    @staticmethod
    def log_signer(region: str) -> Signer:
        """Return the log key of a region. Its name is the log's origin."""
        return Signer.from_seed(f"{DOMAIN}/region/{region}/metering", b"\7" * 32)

    def sign(self, region: str, tree: CompactRange) -> bytes:
        signer = self.log_signer(region)
        head = checkpoint.LogCheckpoint(signer.key.name, tree.size, tree.root())
        return checkpoint.sign(head, signer)

    # --- without a federation --------------------------------------------------------------------

    def rater(self, store: ChargeStore) -> Rater:
        async def find(digest: str) -> RunObservation | None:
            return self.observations.get(digest)

        return Rater(store, find, self.prices.__getitem__, SystemClock())

    async def rate(self, store: ChargeStore, batch: int = 500) -> None:
        """Rate the entries that the store has not rated yet."""
        rater, rated = self.rater(store), await store.rated()
        for region in self.regions:
            tree = rated.get(region, CompactRange())
            leaves = islice(self.leaves(region), tree.size, None)
            while page := list(islice(leaves, batch)):
                tree = await rater.rate(region, tree, page)

    def write_pulled(self, directory: Path) -> None:
        """Write what `intertie bill metering pull` would."""
        witness = Signer.from_seed(f"{DOMAIN}/witness", b"\2" * 32, ED25519_COSIGNATURE)
        for region in self.regions:
            log, tree = LogDirectory(directory, self.log_signer(region).key.name), CompactRange()
            leaves = self.leaves(region)
            while page := list(islice(leaves, 1_024)):
                log.write(page)
                tree = tree.absorb(page)
            signed = checkpoint.cosign(self.sign(region, tree), witness, self.start_ms // 1000)
            log.commit(Cursor(log.origin, tree, signed))
        keys = tuple(self.log_signer(region).key for region in self.regions)
        (directory / TRUST).write_text(format_trust(Trust(keys, {"w": witness.key}, {}, "w")))
        (directory / pulled.KEYS).write_text(f"grant-key {self.signer.key.public.hex()}\n")
        (directory / GRANTS).mkdir(exist_ok=True)
        for digest, observed in self.observations.items():
            (grant,) = sign_grants([observed.grant.encode()], self.signer)
            data = encode_grant_file(grant, observed.sign(self.signer))
            (directory / GRANTS / f"{digest}.json").write_bytes(data)
        for version in self.prices:
            path = pulled.prices_file(directory, version)
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(self._signed_prices(version))

    async def write_invoices(self, store: ChargeStore, directory: Path) -> list[Path]:
        """Write each invoice as `intertie bill invoice -o json` would."""
        paths = []
        async for invoice, envelope in store.invoices():
            paths.append(directory / f"{invoice.number}.json")
            document = {"invoice": json.loads(encode(invoice)), "envelope": json.loads(envelope)}
            paths[-1].write_text(json.dumps(document))
        return paths

    def _signed_prices(self, version: str) -> bytes:
        return self.signer.sign(PAYLOAD_TYPE, canonical.encode(self.prices[version].to_fields()))

    # --- with a federation -----------------------------------------------------------------------

    async def load(self, store: Store) -> None:
        """Store the grants and tariffs before a federation starts. `signer` must be its key."""
        puts: dict[int, list[Change]] = {
            MIRROR_SHARD: [
                Put(PRICES, version, self._signed_prices(version)) for version in self.prices
            ]
        }
        for digest, observed in self.observations.items():
            grant = observed.grant
            settled = RunTimeReservation(
                task=grant.task,
                epoch=Epoch(1, 1),
                region=grant.region,
                grant_sha256=digest,
                assigned_ms=grant.assigned_ms,
                granted_ms=observed.billable_ms,
                ended_ms=observed.until_ms,
                labels=observed.labels or None,
            )
            puts.setdefault(shard_of_id(grant.task), []).extend(
                [
                    Put(GRANT, digest, grant.encode(), digest, "0"),
                    Put(SETTLEMENT, digest, encode(settled)),
                ]
            )
        for shard, changes in puts.items():
            head = await store.acquire(shard)
            await store.commit([ShardCommit(shard, head.epoch, head.last_seq, changes)])

    async def publish(self, region: str, scheduler: MeteringServiceStub, old_size: int = 0) -> int:
        """Push a log as its region, which has attached with `log_signer`. Return its size."""
        leaves, origin = list(self.leaves(region)), self.log_signer(region).key.name
        for start in range(old_size, len(leaves), 2_000):
            page = leaves[start : start + 2_000]
            await scheduler.PushEntries(
                pb.PushEntriesRequest(origin=origin, start=start, entries=page)
            )
        proof = consistency_proof(nodes_of(list(map(leaf_hash, leaves))), old_size, len(leaves))
        body = build_request(old_size, proof, self.sign(region, CompactRange().absorb(leaves)))
        response = await scheduler.AddLogCheckpoint(pb.AddLogCheckpointRequest(body=body))
        assert response.status == 200, response.body
        return len(leaves)
