"""Configuration of a federation replica.

Flags override `INTERTIE_FEDERATION_*` environment variables, which override the TOML file. See
`serverlib.config`.
"""

import re
from collections.abc import Mapping
from decimal import Decimal
from pathlib import Path
from typing import Annotated, ClassVar

from pydantic import AfterValidator, Field, model_validator
from pydantic_settings import SettingsConfigDict

from federation.domain.billing.ceiling import PriceCeiling
from federation.domain.timing import Timing
from intertie.billing.reports.settlement import SettlementTerms
from intertie.formats.tariff_file import METER_NAMES
from intertie.model.jurisdiction import path_error
from intertie.model.names import PROJECT, REGION
from intertie.model.project import DEFAULT_QUOTAS, Quotas
from intertie.model.spec import Priority
from intertie.rules.scheduling.order import DEFAULT_ORDER, OrderMode
from intertie.rules.scheduling.settings import DEFAULT_WEIGHTS, RouterWeights
from serverlib.blobs.store import BlobLimits
from serverlib.config import (
    DEFAULT_MAX_OUTAGE_MS,
    RECONNECT_MS,
    Address,
    ByteCount,
    Bytes,
    ConsoleSection,
    EtcdSection,
    ListenAddress,
    Millis,
    Section,
    ServiceSettings,
    TrustDomain,
    check_covers_outage,
    millis,
)
from serverlib.store.request_ids import KEEP_MS

_MIN_BLOB_RETENTION_MS = 600_000
_MIN_SUMMARY_AGE_MS = 30_000
MAX_PENDING_UPLOADS = 1_000
MAX_PENDING_BYTES = 1 << 40
"""Limits on the unfinished uploads of one project."""
RTT_MAX_AGE_MS = 120_000
"""Age after which a round-trip measurement between regions is discarded."""
_ANY_HOST = ("0.0.0.0:", "[::]:")
ROLE_PATTERN = r"^(admin|billing|billing-reader|project/[a-z][a-z0-9-]{0,61}[a-z0-9])$"
_GROUP_ROLE_PATTERN = ROLE_PATTERN.replace("project", "(project|manager)")
RENEWALS = 6
"""Number of times that a region renews its lease per lease period.

See docs/internals/guarantees.md.
"""


class TimingSection(Section):
    """Leases, timeouts and intervals, as durations such as `90s` or `5m`."""

    max_outage: Millis = Field(
        default=DEFAULT_MAX_OUTAGE_MS,
        ge=0,
        le=millis("1h"),
        description=(
            "Longest network outage between a region and the federation that has no effect on "
            "runs. The defaults of `lease` and `unknown_after` grow with it."
        ),
    )
    heartbeat: Millis = Field(
        default=millis("2s"), gt=0, description="Maximum interval between messages from a region."
    )
    lease: Millis = Field(
        default=millis("10m"),
        gt=0,
        description="How long a region may keep running `move` tasks after its last lease renewal.",
    )
    delta: Millis = Field(
        default=millis("1s"),
        description="Safety margin added to leases, beyond the bound on clock drift.",
    )
    session_timeout: Millis = Field(
        default=millis("12s"),
        description=(
            "Time without messages after which a region is UNREACHABLE and gets no new tasks. If "
            "you set `unknown_after`, that is the default."
        ),
    )
    unknown_after: Millis = Field(
        default=millis("30s"),
        description="Time without messages after which a region's tasks are shown as UNKNOWN.",
    )
    offer_timeout: Millis = Field(
        default=millis("1s"), gt=0, description="How long a routing round waits for offers."
    )
    savings_delay: Millis = Field(
        default=millis("10m"),
        ge=0,
        description=(
            "How long another region must be cheaper or greener before a running task moves. "
            "After any move it stays six times as long. 0 also turns moves for speed off."
        ),
    )
    probe_interval: Millis = Field(
        default=millis("30s"),
        ge=0,
        description=(
            "Interval at which the gateway, service port and beacon of each region are probed. "
            "`0s` turns this off, for regions that the federation is not meant to reach."
        ),
    )

    def with_defaults(self) -> TimingSection:
        """Return a copy in which the unset timeouts suit `max_outage`.

        Raises:
            ValueError: The settings contradict each other.
        """
        given = self.model_fields_set
        silence_ms = self.max_outage + RECONNECT_MS
        # The last renewal can be a sixth of the lease old, and nodes stop their runs early.
        lease_ms = 2 * silence_ms
        defaults = {
            "unknown_after": max(silence_ms, self.session_timeout),
            "lease": max(lease_ms, self.lease),
        }
        if "unknown_after" in given:
            defaults["session_timeout"] = self.unknown_after
        timing = self.model_copy(update={key: defaults[key] for key in defaults.keys() - given})
        if "max_outage" in given:
            needed = {"unknown_after": silence_ms, "lease": lease_ms}
            check_covers_outage(self.max_outage, dict(timing), needed)
        if not 2 * timing.heartbeat <= timing.session_timeout <= timing.unknown_after:
            raise ValueError("session_timeout must be between 2 heartbeats and unknown_after")
        return timing

    @model_validator(mode="after")
    def _check_consistency(self) -> TimingSection:
        if self.lease < RENEWALS * self.heartbeat:
            raise ValueError(
                f"lease must be at least {RENEWALS} heartbeats, because a region renews it "
                f"{RENEWALS} times per period"
            )
        if self.unknown_after < 2 * self.heartbeat:
            raise ValueError(
                "unknown_after must be at least 2 heartbeats, to tolerate one late heartbeat"
            )
        return self

    def as_timing(self) -> Timing:
        """Convert to the domain's timing parameters."""
        return Timing(
            lease_ms=self.lease,
            delta_ms=self.delta,
            unknown_after_ms=self.unknown_after,
            offer_wait_ms=self.offer_timeout,
            hold_ms=3 * self.offer_timeout,
            summary_max_age_ms=max(_MIN_SUMMARY_AGE_MS, 2 * self.session_timeout),
            savings_delay_ms=self.savings_delay,
        )


class LimitsSection(Section):
    """Rate limits of each identity."""

    calls_per_second: float = Field(
        default=2_000,
        gt=0,
        description="Sustained call rate per identity. A burst may be twice this.",
    )
    streams: int = Field(default=200, gt=0, description="Maximum open streams per identity.")


class QuotasSection(Section):
    """The quotas of projects for which `intertie project update` has set no others."""

    devices: int | None = Field(
        default=None, ge=0, description="Maximum accelerators in use. Default: no limit."
    )
    queued_tasks: int = Field(
        default=DEFAULT_QUOTAS.queued_tasks or 0,
        ge=0,
        description="Maximum number of waiting tasks.",
    )
    spec_bytes: ByteCount = Field(
        default=DEFAULT_QUOTAS.spec_bytes or 0, description="Maximum size of all unfinished specs."
    )
    stored_bytes: Bytes = Field(
        default=DEFAULT_QUOTAS.stored_bytes or 0, description="Maximum size of all uploaded files."
    )
    requests_per_second: int = Field(
        default=DEFAULT_QUOTAS.requests_per_second or 0,
        gt=0,
        description="Sustained call rate of all the project's users together.",
    )

    def as_quotas(self) -> Quotas:
        """Return the quotas for the core."""
        millis = None if self.devices is None else self.devices * 1000
        return Quotas(device_millis=millis, **self.model_dump(exclude={"devices"}))


class QueueSection(Section):
    """The order of the tasks that wait for a region (docs/tasks/scheduling.md)."""

    order: OrderMode = Field(
        default=DEFAULT_ORDER.mode,
        strict=False,
        description=(
            "`short_first` orders tasks that cannot be preempted by their expected device time. "
            "`arrival` gives longer mean waits, but shorter ones for large tasks."
        ),
    )
    usage_half_life: Millis = Field(
        default=DEFAULT_ORDER.usage_half_life_ms,
        gt=0,
        description="A project's past usage counts half as much for fair share after this time.",
    )
    default_max_priority: Priority = Field(
        default=Priority.NORMAL,
        description="Highest priority class of a new project (see `intertie project update`).",
    )


class RouterSection(Section):
    """How the router ranks offers (docs/tasks/routing.md)."""

    risk_penalty: float = Field(
        default=DEFAULT_WEIGHTS.risk_penalty,
        ge=1,
        le=100,
        description="Cost of a missed deadline, in run times.",
    )

    def as_weights(self) -> RouterWeights:
        """Convert to the domain's settings."""
        return RouterWeights(risk_penalty=self.risk_penalty)


class BlobSection(Section):
    """Limits and retention of blobs that clients upload."""

    max_size: Bytes = Field(
        default=1 << 40, gt=0, description="Maximum size of a blob, such as `4GiB`."
    )
    retention: Millis = Field(
        default=millis("14d"),
        gt=0,
        description="How long a blob that no live task needs is kept after it was last "
        "uploaded or requested.",
    )
    gc_interval: Millis = Field(
        default=millis("1h"),
        gt=0,
        description="Interval at which expired blobs and uploads are deleted.",
    )
    home_projects: tuple[str, ...] = Field(
        default=(),
        description="The projects of the disk's owner. If set, any other project may fill only a "
        "fifth of the space that nothing else uses, or 1% of the disk if that is more.",
    )

    @model_validator(mode="after")
    def _check_consistency(self) -> BlobSection:
        if self.retention < _MIN_BLOB_RETENTION_MS:
            raise ValueError(
                "retention must be at least 10 minutes, so that a blob lasts until its task is "
                "submitted"
            )
        for project in self.home_projects:
            if not PROJECT.fullmatch(project):
                raise ValueError(f"home_projects: {project!r} is not a project ID")
        return self

    def as_limits(self) -> BlobLimits:
        """Convert to the blob store's limits."""
        return BlobLimits(
            max_blob_bytes=self.max_size,
            max_owner_uploads=MAX_PENDING_UPLOADS,
            max_owner_bytes=max(MAX_PENDING_BYTES, self.max_size),
        )


class RetentionSection(Section):
    """Retention of finished tasks and of the charge feed."""

    tasks: Millis = Field(
        default=millis("90d"),
        gt=0,
        description="How long a finished task is kept.",
    )
    feed: Millis = Field(
        default=millis("90d"),
        gt=0,
        description="Minimum time that an entry of the charge feed is kept. It expires only after "
        "its invoice is closed and archived.",
    )

    @model_validator(mode="after")
    def _check_consistency(self) -> RetentionSection:
        if self.tasks < KEEP_MS:
            raise ValueError(
                "tasks must be at least 8 days, so that a retried request still finds its task"
            )
        return self


class NotificationsSection(Section):
    """Where users may have their notifications sent (docs/tasks/notifications.md)."""

    hosts: tuple[str, ...] = Field(
        default=(), description="Hosts with public addresses. `*` matches any part of a name."
    )
    internal_hosts: tuple[str, ...] = Field(
        default=(), description="Servers that may have internal addresses, each as `HOST:PORT`."
    )

    @model_validator(mode="after")
    def _check_hosts(self) -> NotificationsSection:
        for host in self.hosts:
            if not re.fullmatch(r"[a-z0-9*.-]+", host):
                raise ValueError(f"hosts: {host!r} must be a lower-case name without a port")
        for host in self.internal_hosts:
            if not re.fullmatch(r"([a-z0-9.-]+|\[[0-9a-f:]+\]):[0-9]+", host):
                raise ValueError(f"internal_hosts: {host!r} must be HOST:PORT, in lower case")
        return self


class ArchiveSection(Section):
    """The archive of closed billing periods (docs/billing/retention.md)."""

    url: str = Field(
        default="",
        description="Absolute path of a directory, or `s3://BUCKET/PREFIX`. Without an archive, "
        "metering logs and grants stay in the store forever.",
    )

    @model_validator(mode="after")
    def _check_url(self) -> ArchiveSection:
        if not re.fullmatch(r"|/.*|s3://[a-z0-9][a-z0-9.-]+(/[\w.=-]+)*/?", self.url):
            raise ValueError("url must be an absolute path or s3://BUCKET/PREFIX")
        return self


_Price = Annotated[Decimal, Field(ge=0, le=10**9, decimal_places=9)]


class PriceCeilingSection(Section):
    """The highest prices that a tariff may have, in the federation's currency.

    There is no ceiling unless one price is set. The meters that are not set must then be free. See
    docs/billing/tariffs.md.
    """

    device: _Price | None = Field(default=None, description="Per device-hour.")
    compute_unit: _Price | None = Field(default=None, description="Per CU-hour.")
    cpu: _Price | None = Field(default=None, description="Per core-hour.")
    memory: _Price | None = Field(default=None, description="Per GiB-hour of memory.")
    storage: _Price | None = Field(default=None, description="Per GiB-hour of disk.")
    egress: _Price | None = Field(default=None, description="Per GiB sent.")
    max_egress_gib_per_hour: int = Field(
        default=100, ge=1, description="The highest cap on egress that a tariff may set."
    )

    def as_ceiling(self) -> PriceCeiling:
        """Convert to the ceiling that tariffs are checked against."""
        nanos = {}
        for name, meter in METER_NAMES.items():
            price = getattr(self, name.replace("-", "_"))
            if price is not None:
                nanos[meter] = int(price.scaleb(9))
        return PriceCeiling(nanos, self.max_egress_gib_per_hour)


class SettlementSection(Section):
    """The federation's fee and the operators. Closed months keep theirs.

    See docs/billing/settlement.md.
    """

    fee_percent: Decimal = Field(
        default=Decimal(0),
        ge=0,
        le=100,
        decimal_places=4,
        description="The federation's share of each region's invoiced sales.",
    )
    regions: dict[str, str] = Field(
        default={}, description="The operator of each region. Default: the region's ID."
    )
    payers: dict[str, str] = Field(
        default={},
        description="The operator that owns each payer. Its invoices are netted against that "
        "operator's earnings.",
    )

    def as_terms(self) -> SettlementTerms:
        """Convert to the terms of a settlement."""
        return SettlementTerms(self.fee_percent, self.regions, self.payers)


class ReplicasSection(Section):
    """High availability. Replicas share one store, and standbys forward calls to the leader."""

    address: Address = Field(
        default="",
        description=(
            "host:port at which the other replicas reach this one. Setting it enables leader "
            "election; the replicas must then share `store` (PostgreSQL), `blobs`, `keys_dir` and "
            "etcd. Leave it empty for a single replica."
        ),
    )
    retired: tuple[str, ...] = Field(
        default=(),
        description=(
            "IDs of replicas that were removed permanently and have lost access to the "
            "store. Every "
            "other replica that ever started must satisfy a task's residency."
        ),
    )
    store_timeout: Millis = Field(
        default=millis("30s"),
        gt=0,
        description="Time without a response from the store after which the leader steps down.",
    )


class OidcSection(Section):
    """The OpenID Connect provider for `intertie login` and the console (docs/operate/login.md)."""

    issuer: str = Field(
        default="",
        pattern=r"^(https://\S+|http://(localhost|127\.0\.0\.1)(:\d+)?(/\S*)?)?$",
        description="Issuer URL, with https. Empty disables login.",
    )
    client_id: str = Field(default="intertie", description="Client ID: the audience of ID tokens.")
    client_secret: str = Field(
        default="",
        description="Only if the provider requires one from native applications. It is public.",
    )
    scopes: tuple[str, ...] = Field(
        default=("openid", "email", "profile"),
        description="Scopes to request. Some providers need `groups` too.",
    )
    groups_claim: str = Field(default="groups", description="Claim that lists the user's groups.")
    location_claim: str = Field(
        default="",
        description="Claim with the user's jurisdiction path, for residency. Users must not be "
        "able to edit it. Without it, the project's location applies.",
    )
    groups: dict[str, tuple[Annotated[str, Field(pattern=_GROUP_ROLE_PATTERN)], ...]] = Field(
        default={},
        description="Roles of each group: `project/ID`, `manager/ID`, `billing-reader`, "
        "`billing` or `admin`.",
    )
    session_ttl: Millis = Field(
        default=millis("7d"),
        ge=60_000,
        description="Time after which a user must log in again, which checks their groups again.",
    )


class Config(ServiceSettings):
    """Top-level settings of a federation replica."""

    model_config = SettingsConfigDict(env_prefix="INTERTIE_FEDERATION_")
    removed: ClassVar[Mapping[str, str]] = {
        "blob.max_pending_size": "1TiB, or blob.max_size if that is larger",
        "blob.max_pending_uploads": "1000",
        "blob.upload_timeout": "24h",
        "gate.seeds": "5",
        "limits.burst": "twice limits.calls_per_second",
        "router.budget_penalty": "0.5",
        "router.full_share": "0.05",
        "router.health_exponent": "1",
        "router.max_queue_wait": "a limit that follows from the score",
        "router.success_exponent": "1",
        "timing.inventory_interval": "1m",
        "timing.offer_hold": "three times timing.offer_timeout",
        "timing.rtt_max_age": "2m",
        "timing.summary_max_age": "twice timing.session_timeout, and at least 30s",
    }

    replica: str = Field(
        default="r1",
        pattern=r"^[a-z][a-z0-9-]{0,30}$",
        description="ID of this replica. It must match the certificate.",
    )
    trust_domain: TrustDomain = Field(
        default="intertie.example", description="Trust domain of the federation's identities."
    )
    listen: ListenAddress = Field(
        default="127.0.0.1:7443",
        min_length=1,
        description="host:port for gRPC; port 0 lets the system choose.",
    )
    keys_dir: Path | None = Field(
        default=None,
        description=(
            "Directory of the federation's signing keys, which all replicas must share. Default: "
            "<state_dir>/keys."
        ),
    )
    jurisdiction: str = Field(
        default="",
        description=(
            "Location of this replica, as a path such as DE/DE-HE/fra1. The replica stores "
            "payloads "
            "and relays results, so it rejects a task whose residency excludes this path. "
            "If empty, "
            "it rejects every task with a residency that does not set `residency.allow_relay`."
        ),
    )
    readers: dict[str, str] = Field(
        default={},
        description=(
            "Jurisdiction paths where users upload data and read results, keyed by project, "
            "PROJECT/USER or admin/NAME. Prefer `--location` of an identity or a project, which "
            "needs no restart."
        ),
    )
    currency: str = Field(
        default="",
        pattern="^([A-Z]{3})?$",
        description="ISO 4217 code that all tariffs must use. Default: that of the first tariff.",
    )
    prices_file: Path | None = Field(
        default=None, description="The default tariff. Without one, usage is free."
    )
    region_prices: dict[str, Path] = Field(
        default={},
        description=(
            "Price lists by region. Other regions use `prices_file`. All lists must have the same "
            "currency."
        ),
    )
    allow_simulated_devices: bool = Field(
        default=False, description="Let nodes with `fake_gpus` run tasks, and bill for them."
    )
    latencies_file: Path | None = Field(
        default=None,
        description="JSON file of declared round-trip times between regions. They count as "
        "estimates.",
    )
    timing: Annotated[TimingSection, AfterValidator(TimingSection.with_defaults)] = TimingSection()
    limits: LimitsSection = LimitsSection()
    quotas: QuotasSection = QuotasSection()
    queue: QueueSection = QueueSection()
    router: RouterSection = RouterSection()
    blob: BlobSection = BlobSection()
    retention: RetentionSection = RetentionSection()
    archive: ArchiveSection = ArchiveSection()
    notifications: NotificationsSection = NotificationsSection()
    price_ceiling: PriceCeilingSection = PriceCeilingSection()
    settlement: SettlementSection = SettlementSection()
    etcd: EtcdSection = EtcdSection()
    oidc: OidcSection = OidcSection()
    console: ConsoleSection = ConsoleSection()
    replicas: ReplicasSection = ReplicasSection()

    @model_validator(mode="after")
    def _check_shared_settings(self) -> Config:
        if not self.replicas.address:
            return self
        given = {
            "store": self.store.startswith(("postgresql://", "postgres://")),
            "blobs": bool(self.blobs),
            "keys_dir": self.keys_dir is not None,
            "etcd.endpoints": bool(self.etcd.endpoints),
        }
        missing = [name for name, is_given in given.items() if not is_given]
        if missing:
            raise ValueError(
                f"replicas.address: several replicas need a shared {', '.join(missing)} (store "
                "must be a postgresql:// URL)"
            )
        return self

    @model_validator(mode="after")
    def _check_jurisdictions(self) -> Config:
        paths = {"jurisdiction": self.jurisdiction}
        paths |= {f"readers.{name}": path for name, path in self.readers.items()}
        for name, path in paths.items():
            if path and (problem := path_error(path)):
                raise ValueError(f"{name}: {problem}")
        return self

    @model_validator(mode="after")
    def _check_prices(self) -> Config:
        for region in self.region_prices:
            if REGION.fullmatch(region) is None:
                raise ValueError(f"region_prices: {region[:40]!r} is not a region id")
        if self.region_prices and self.prices_file is None:
            raise ValueError(
                "prices_file is needed with region_prices, as the default for other regions"
            )
        return self

    @model_validator(mode="after")
    def _check_advertised_addresses(self) -> Config:
        enrollment = self.enrollment
        advertised = {
            "enrollment.endpoints": enrollment.endpoints or (self.listen,),
            "enrollment.join_endpoints": enrollment.join_endpoints or (enrollment.listen,),
        }
        for name, targets in advertised.items():
            if enrollment.listen and any(target.startswith(_ANY_HOST) for target in targets):
                raise ValueError(
                    f"{name}: clients cannot connect to {', '.join(targets)}; set a host name"
                )
        return self

    @property
    def keys(self) -> Path:
        """The directory of the federation's signing keys."""
        return self.keys_dir or self.state_dir / "keys"

    @property
    def is_shared(self) -> bool:
        """Whether other replicas share the store."""
        return bool(self.replicas.address)
