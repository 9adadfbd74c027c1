"""Configuration of a regional scheduler.

Flags override `INTERTIE_REGIONAL_*` environment variables, which override the TOML file. Write
durations as `30s` and sizes as `64MiB`. Combinations that would break a guarantee of
docs/internals/guarantees.md are rejected at load time.
"""

import math
import shutil
from collections.abc import Mapping
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, ClassVar, Self

from pydantic import AfterValidator, Field, ValidationInfo, field_validator, model_validator
from pydantic_settings import SettingsConfigDict

from intertie.base import lookup
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.log.note import ED25519_COSIGNATURE, NoteKey
from intertie.errors import IntertieError
from intertie.formats.lending_file import load_lending
from intertie.model.forecast import STEP_MS
from intertie.model.grid import MAX_PUE
from intertie.model.inputs import VOLUME_NAME
from intertie.model.jurisdiction import path_error
from intertie.model.lending import Lending
from intertie.model.names import PROJECT
from intertie.model.position import parse_position
from intertie.model.requires import requirement_error
from intertie.model.site_network import default_data_port
from intertie.model.tags import TAGS
from intertie.model.unix_accounts import ACCOUNT_NAME, TRUST_NOTICE, RegionVolume, volume_path_error
from intertie.rules.scheduling.order import DEFAULT_ORDER, OrderMode, OrderPolicy
from intertie.rules.scheduling.settings import (
    PlacementPolicy,
    PreemptionRule,
    QueuePolicy,
    SchedulerSettings,
)
from regional.domain.settings import HealthPolicy, Site, Timing
from regional.provider_config import AnyProviderSection, ProviderName
from serverlib.blobs.space import PROJECT_SHARE
from serverlib.config import (
    DEFAULT_MAX_OUTAGE_MS,
    RECONNECT_MS,
    SCRUB_BYTES_PER_S,
    SCRUB_INTERVAL_MS,
    Address,
    Bytes,
    ConsoleSection,
    Endpoint,
    ListenAddress,
    Millis,
    RegionId,
    RegionNetworkSection,
    Section,
    ServiceSettings,
    TrustDomain,
    check_covers_outage,
    millis,
)

_KEY_BYTES = 32
_MAX_VOLUME_OFFERS = 128
"""A node lists each volume once for each project, in a hello of limited size."""

NODES_PER_STEP = 500
"""The default timeouts of nodes are multiplied by the number of such steps in `max_nodes`."""
MAX_TIMING_FACTOR = 4
"""The largest such multiplier. A node's lease must stay much shorter than its region's lease."""
LEASE_PER_STEP_MS = 30_000
"""The minimum default lease for each `NODES_PER_STEP` nodes."""
LEASE_RENEWAL_MS = 4_000
"""Allows a node that has reconnected to renew its lease."""


def _coordinates(text: str) -> str:
    if text and parse_position(text) is None:
        raise ValueError(f"{text[:60]!r} is not latitude,longitude in degrees")
    return text


def _jurisdiction(text: str) -> str:
    problem = path_error(text)
    if problem:
        raise ValueError(problem)
    return text


def _declared(tags: dict[str, str]) -> dict[str, str]:
    known = {name for name, tag in TAGS.items() if tag.declared}
    for name, value in tags.items():
        if name not in known:
            how = "it is derived from other tags" if name in TAGS else "there is no such tag"
            message = f"{name} cannot be declared ({how}); allowed tags: {', '.join(sorted(known))}"
            raise ValueError(message)
        problem = requirement_error(f"{name}=={value}")
        if problem:
            raise ValueError(problem)
    return tags


def _grant_key(text: str) -> str:
    _decode_key(text)
    return text


def _decode_key(text: str) -> bytes:
    try:
        key = bytes.fromhex(text)
    except ValueError:
        key = b""
    if len(key) != _KEY_BYTES:
        message = "is not an Ed25519 public key of 64 hex digits (grant.pub of the federation)"
        raise ValueError(message)
    return key


def _witness_vkey(text: str) -> str:
    try:
        key = NoteKey.parse(text)
    except IntertieError as exc:
        raise ValueError(exc.message) from None
    if key.kind != ED25519_COSIGNATURE:
        raise ValueError(f"{key.name} is not a witness key (type 0x04)")
    return text


def _addresses(endpoints: tuple[str, ...]) -> tuple[str, ...]:
    """Require IPv4 addresses for several replicas: gRPC does not resolve names in a list."""
    if len(endpoints) > 1 and not all(_is_ipv4(endpoint) for endpoint in endpoints):
        message = (
            f"lists {len(endpoints)} replicas: give each as IPv4:port, or give one DNS name that "
            "resolves to all of them"
        )
        raise ValueError(message)
    return endpoints


def _is_ipv4(endpoint: str) -> bool:
    try:
        return bool(IPv4Address(endpoint.rpartition(":")[0]))
    except ValueError:
        return False


class FederationSection(Section):
    """The federation that the region belongs to."""

    endpoints: Annotated[tuple[Endpoint, ...], AfterValidator(_addresses)] = Field(
        default=(),
        description=(
            "host:port of the replicas. The region connects to the first that responds. "
            "Give several "
            "IPv4:port addresses or one DNS name. Leave it empty for a standalone region."
        ),
    )
    grant_keys: tuple[Annotated[str, AfterValidator(_grant_key)], ...] = Field(
        default=(),
        description="Public keys that sign grants, in hex, oldest first. The region follows "
        "their rotations by itself.",
    )
    witnesses: tuple[Annotated[str, AfterValidator(_witness_vkey)], ...] = Field(
        default=(),
        description="Verifier keys (vkeys) of the witnesses. One of them must cosign the "
        "metering log.",
    )

    @property
    def targets(self) -> tuple[str, ...]:
        """The gRPC target, if any. It lists all replicas, and gRPC tries them in order."""
        if len(self.endpoints) <= 1:
            return self.endpoints
        return ("ipv4:" + ",".join(self.endpoints),)

    @property
    def statement_keys(self) -> tuple[StatementKey, ...]:
        """The public keys that verify grants."""
        return tuple(StatementKey(_decode_key(text)) for text in self.grant_keys)

    @property
    def witness_keys(self) -> tuple[NoteKey, ...]:
        """The public keys of the witnesses."""
        return tuple(NoteKey.parse(text) for text in self.witnesses)


class PlacementSection(Section):
    """How the scheduler chooses nodes and devices (docs/tasks/scheduling.md)."""

    policy: str = Field(
        default="fgd",
        pattern="^(fgd|best_fit|spread|random)$",
        description=(
            "`fgd` leaves the most capacity usable for recent kinds of tasks. `best_fit` takes the "
            "fullest node, `spread` the emptiest, and `random` any."
        ),
    )
    share_across_projects: bool = Field(
        default=False,
        description=(
            "Let tasks of different projects share a device without a hardware partition, if all "
            "of them set `accelerators.isolation: soft`. They can disturb each other."
        ),
    )
    keep_for_devices: bool = Field(
        default=True,
        description=(
            "Tasks without accelerators leave each free device the CPU and memory that a task "
            "gets for it by default. Turn it off if CPU work may leave devices unusable."
        ),
    )


class GridSection(Section):
    """The changing carbon intensity of the region's electricity (docs/tasks/savings.md)."""

    source: str = Field(
        default="",
        pattern="^(/.+|https?://.+)?$",
        description="The absolute path or the URL of a JSON feed. It replaces the tariff's factor.",
    )
    token_file: Path | None = Field(
        default=None, description="A file with the `auth-token` header for Electricity Maps."
    )
    pue: float = Field(
        default=1.0, ge=1, le=MAX_PUE, description="The site's PUE, unless the feed states it."
    )
    max_age: Millis = Field(
        default=millis("2h"), gt=0, description="How long a value is used if no newer one follows."
    )


class HealthSection(Section):
    """Automatic quarantine of nodes and devices (docs/operate/node-health.md)."""

    quarantine: Millis = Field(
        default=millis("10m"),
        ge=1_000,
        description="Length of a first quarantine. Each recent failure makes it four times longer.",
    )
    max_quarantined: float = Field(
        default=0.5,
        ge=0,
        le=1,
        description="Part of the devices that may be quarantined automatically; of nodes, half.",
    )

    def as_policy(self) -> HealthPolicy:
        """Convert to the domain's values."""
        return HealthPolicy(quarantine_ms=self.quarantine, max_quarantined=self.max_quarantined)


class TimingSection(Section):
    """Leases, timeouts and intervals. See docs/internals/guarantees.md."""

    max_outage: Millis = Field(
        default=DEFAULT_MAX_OUTAGE_MS,
        ge=0,
        le=millis("1h"),
        description=(
            "Longest network outage between a node and the region that has no effect on runs. The "
            "defaults of `agent_lease` and `unknown_after` grow with it."
        ),
    )
    agent_lease: Millis = Field(
        default=millis("45s"),
        gt=0,
        description=(
            "How long a node may keep running `move` tasks after its last lease renewal. The "
            "default grows with `max_nodes`."
        ),
    )
    long_lease: Millis = Field(
        default=millis("8m"),
        gt=0,
        description=(
            "Replaces a shorter `agent_lease` for `move` tasks that are interruptible or have a "
            "`checkpoint` section. They leave a lost node after this time."
        ),
    )
    heartbeat: Millis = Field(
        default=millis("2s"),
        gt=0,
        description="Interval between an agent's heartbeats. The default grows with `max_nodes`.",
    )
    kill: Millis = Field(
        default=millis("10s"),
        gt=0,
        description="Maximum time for a node to kill a task and verify that it is dead.",
    )
    delta: Millis = Field(default=millis("1s"), ge=0, description="Safety margin added to leases.")
    session_timeout: Millis = Field(
        default=millis("6s"),
        gt=0,
        description=(
            "Time without messages after which a node is UNREACHABLE and gets no new work. The "
            "default grows with `max_nodes`. If you set `unknown_after`, that is the default."
        ),
    )
    unknown_after: Millis = Field(
        default=millis("30s"),
        gt=0,
        description="Time without messages after which a node and its runs are shown as UNKNOWN.",
    )
    forecast_step: Millis = Field(
        default=STEP_MS, ge=100, description="How far ahead the load of the pool is forecast."
    )
    summary_interval: Millis = Field(
        default=millis("2s"),
        gt=0,
        description="Interval between pool summaries sent to the federation.",
    )
    notice: Millis = Field(
        default=millis("10s"),
        ge=0,
        description="Grace period between the stop notice and the kill.",
    )
    staging_allowance: Millis = Field(
        default=millis("60s"),
        ge=0,
        description=(
            "How long a guest run may hold resources for free while it stages. "
            "The rest of that time is billed."
        ),
    )
    hello_timeout: Millis = Field(
        default=millis("10s"), gt=0, description="Timeout for the first message of a session."
    )

    def for_nodes(self, nodes: int) -> Self:
        """Return a copy in which the unset timeouts suit a region of this size, and `max_outage`.

        The heartbeat rate stays constant, as with Nomad's `max_heartbeats_per_second`. The lease
        grows too, because all nodes must reconnect within it after a restart of the region.

        Raises:
            ValueError: `max_outage` is set, and another setting is too short for it.
        """
        factor = min(math.ceil(nodes / NODES_PER_STEP), MAX_TIMING_FACTOR)
        given = self.model_fields_set
        silence_ms = self.max_outage + RECONNECT_MS
        # A node stops its runs `kill` + `delta` before the end of its lease.
        lease_ms = silence_ms + LEASE_RENEWAL_MS + self.kill + self.delta
        session_ms = self.session_timeout * factor
        if "session_timeout" in given:
            session_ms = self.session_timeout
        defaults = {
            "heartbeat": self.heartbeat * factor,
            "session_timeout": self.unknown_after if "unknown_after" in given else session_ms,
            "unknown_after": max(silence_ms, session_ms),
            "agent_lease": max(lease_ms, LEASE_PER_STEP_MS * factor),
        }
        timing = self.model_copy(update={key: defaults[key] for key in defaults.keys() - given})
        if "max_outage" in given:
            needed = {"unknown_after": silence_ms, "agent_lease": lease_ms}
            check_covers_outage(self.max_outage, dict(timing), needed)
        return timing


class QueueSection(Section):
    """Queue order, reservations, backfill and preemption (docs/tasks/scheduling.md)."""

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
        description="Time after which a project's past usage counts half for fair share.",
    )
    backfill: bool = Field(
        default=True, description="Let runs that cannot delay a reservation use its resources."
    )
    preemption: tuple[Annotated[PreemptionRule, Field(strict=False)], ...] = Field(
        default=tuple(PreemptionRule),
        description="The enabled rules: `owner`, `class`, `share`, `service` and `backfill`.",
    )
    quantum: Millis = Field(
        default=millis("10m"),
        gt=0,
        description="Minimum run time before the rules `share` and `service` may preempt a run.",
    )

    def as_policy(self) -> QueuePolicy:
        """Convert to the domain's settings."""
        return QueuePolicy(
            order=OrderPolicy(
                mode=self.order,
                usage_half_life_ms=self.usage_half_life,
            ),
            backfill=self.backfill,
            preemption=frozenset(self.preemption),
            quantum_ms=self.quantum,
        )


class LogSection(Section):
    """The metering log."""

    batch_delay: Millis = Field(
        default=millis("200ms"),
        ge=0,
        description="How long records are batched for one log checkpoint.",
    )
    heartbeat: Millis = Field(
        default=millis("60s"),
        ge=1_000,
        description="Interval between heartbeat records in an idle log.",
    )


class BlobSection(Section):
    """Retention of blobs that nodes and operators upload."""

    scrub_interval: Millis = Field(
        default=SCRUB_INTERVAL_MS,
        gt=0,
        description="Pause between two passes of the scrub, which reads all blobs to find damage.",
    )
    scrub_rate: Bytes = Field(
        default=SCRUB_BYTES_PER_S,
        ge=0,
        description="How much the scrub reads in a second. 0 turns it off.",
    )
    retention: Millis = Field(
        default=millis("14d"),
        ge=millis("1d"),
        description=(
            "How long uploads, cached inputs and superseded snapshots are kept when no task needs "
            "them. The last two go earlier if their space is needed."
        ),
    )
    gc_interval: Millis = Field(
        default=millis("1h"),
        gt=0,
        description="Interval at which expired blobs and uploads are deleted.",
    )


class RetentionSection(Section):
    """Retention of finished runs and metering records."""

    runs: Millis = Field(
        default=millis("97d"),
        ge=millis("8d"),
        description=(
            "How long a finished run is kept, with its logs and outputs. The default is a week "
            "longer than the federation keeps tasks, so that every listed task can be read."
        ),
    )
    max_bytes: Bytes = Field(
        default=0,
        ge=0,
        description="The most that the blob root may hold. 0 means its whole file system except a "
        "reserve for the database, or no limit in S3.",
    )
    max_project_bytes: Bytes = Field(
        default=0,
        ge=0,
        description="A project whose finished tasks keep this much in outputs, checkpoints and "
        "logs gets no new runs. 0 means a quarter of the blob root, or 32 TiB in S3.",
    )
    max_copy_bytes: Bytes | None = Field(
        default=None,
        ge=0,
        description="Space for the checkpoints and results that this region keeps for other "
        "regions. 0 accepts none. By default they may use whatever is idle.",
    )
    max_input_bytes: Bytes | None = Field(
        default=None,
        ge=0,
        description="Space for remote inputs that one node has fetched, so that other nodes need "
        "not contact the origin. 0 turns this cache off. The default is a fifth of the blob root's "
        "file system, and at most 1 TiB.",
    )
    records: Millis = Field(
        default=millis("97d"),
        ge=0,
        description="Minimum time that a metering record is kept, so that it can be corrected. "
        "It is then deleted once the federation has archived it.",
    )


class BeaconSection(Section):
    """Latency measurement between regions by UDP probes (docs/tasks/latency.md)."""

    listen: ListenAddress = Field(
        default="",
        description=(
            "UDP host:port that echoes probes. If empty, other regions cannot measure this "
            "one, and "
            "it receives no tasks that set `latency`."
        ),
    )
    advertise: Address = Field(
        default="",
        description="host:port at which other regions reach the beacon. Default: `beacon.listen`.",
    )
    interval: Millis = Field(
        default=millis("5s"), ge=100, description="Average interval between probes of each beacon."
    )
    timeout: Millis = Field(
        default=millis("2s"),
        gt=0,
        le=60_000,
        description="Time after which a probe counts as lost.",
    )
    window: int = Field(
        default=60, ge=1, le=10_000, description="Number of recent probes used for percentiles."
    )
    via: dict[str, Endpoint] = Field(
        default_factory=dict,
        description="host:port overrides for the beacons of other regions, by region.",
    )

    @model_validator(mode="after")
    def _check_addresses(self) -> Self:
        if self.advertise and not self.listen:
            raise ValueError("listen is needed with advertise")
        return self


class GatewaySection(Section):
    """The inbound endpoint for clients and other regions (docs/operate/run-a-region.md)."""

    listen: ListenAddress = Field(
        default="",
        description=(
            "host:port of the gateway. If empty, the region's data passes through the federation, "
            "and it receives no task whose residency forbids that."
        ),
    )
    advertise: Address = Field(
        default="",
        description="host:port at which others reach the gateway. Default: `gateway.listen`.",
    )
    services_listen: ListenAddress = Field(
        default="",
        description=(
            "host:port at which callers and other regions reach services. If empty, the region "
            "serves none. Needs HAProxy and `gateway.listen`."
        ),
    )
    services_advertise: Address = Field(
        default="",
        description=(
            "host:port at which others reach `gateway.services_listen`. Default: its port at the "
            "host of `gateway.advertise`."
        ),
    )
    cert_file: Path | None = Field(
        default=None,
        description=(
            "PEM certificate chain of a public CA for the host of `gateway.services_advertise`. "
            "Callers of services get it. A renewal needs no restart."
        ),
    )
    key_file: Path | None = Field(default=None, description="PEM private key of `cert_file`.")
    public_services: bool = Field(
        default=False,
        description="Allow services with `service.public`, which anyone can call without a key.",
    )
    max_stored: Bytes = Field(
        default=1 << 40,
        gt=0,
        description="Maximum size of all uploads of one project.",
    )

    @model_validator(mode="after")
    def _check_services(self) -> Self:
        if self.services_listen and not self.listen:
            raise ValueError("services_listen needs a gateway; set gateway.listen too")
        if bool(self.cert_file) != bool(self.key_file):
            raise ValueError("cert_file and key_file must be set together")
        return self

    @model_validator(mode="after")
    def _check_addresses(self) -> Self:
        if self.advertise and not self.listen:
            raise ValueError("listen is needed with advertise")
        if (self.advertise or self.listen).rpartition(":")[0] in ("0.0.0.0", "[::]"):  # noqa: S104 - compared, not bound
            raise ValueError("advertise: set the host:port at which clients reach this machine")
        return self


def _check_lending(path: Path | None) -> Path | None:
    try:
        if path is not None:
            load_lending(path)
    except IntertieError as exc:
        raise ValueError(exc.message) from None
    return path


def _volume_path(text: str) -> str:
    if problem := volume_path_error(text):
        raise ValueError(problem)
    return text


class RegionVolumeSection(Section):
    """A directory that tasks see at its own path (docs/operate/unix-accounts.md)."""

    path: Annotated[str, AfterValidator(_volume_path)] = Field(
        description="Absolute path of the directory, on all nodes and in the sandbox."
    )
    projects: tuple[Annotated[str, Field(pattern=rf"^(\*|{PROJECT.pattern})$")], ...] = Field(
        min_length=1, description="The projects that may use it. `*` allows all projects."
    )
    writable: bool = Field(default=False, description="Allow `mode: write`.")


def _accounts(projects: dict[str, dict[str, str]]) -> dict[str, dict[str, str]]:
    """One person may be in several projects, so an account may repeat with the same member."""
    owners: dict[str, tuple[str, str]] = {}
    for project, members in projects.items():
        if not PROJECT.fullmatch(project):
            raise ValueError(f"{project[:80]!r} is not a project of this federation")
        for member, account in members.items():
            if not member or not ACCOUNT_NAME.fullmatch(account):
                raise ValueError(f"{project}.{member}: {account[:80]!r} is not an account's name")
            first_project, first = owners.setdefault(account, (project, member))
            if first != member:
                raise ValueError(
                    f"{first_project}.{first} and {project}.{member} both have the account "
                    f"{account}. Give each member an account, and share files through a group"
                )
    return projects


class Config(ServiceSettings):
    """Top-level settings of a regional scheduler."""

    model_config = SettingsConfigDict(env_prefix="INTERTIE_REGIONAL_")
    removed: ClassVar[Mapping[str, str]] = {
        "beacon.max_age": "twice beacon.window times beacon.interval, and at least 1m",
        "blob.upload_timeout": "24h",
        "gate.seeds": "5",
        "gateway.max_unclaimed": "gateway.max_stored",
        "retention.max_project_copy_bytes": "whatever space is idle",
        "grid.interval": "5s for a file and 5m for a URL",
        "placement.locality_weight": "1",
        "placement.packing_weight": "1",
        "placement.reliability_weight": "1",
        "placement.topology_weight": "1",
        "queue.ageing_factor": "8",
        "queue.backfill_depth": "100",
        "queue.levels": "1h, 5h and 25h",
        "queue.max_bypass": "6h",
        "queue.max_preemptions": "32",
        "queue.reservation_review": "10m",
        "queue.reservations": "4",
        "queue.restart_cost": "1m",
        "timing.drift": "0.001",
    }

    region: RegionId = Field(description="ID of the region.")
    jurisdiction: Annotated[str, AfterValidator(_jurisdiction)] = Field(
        description="Location of the site, for example CN/CN-JS/suzhou-park."
    )
    coordinates: Annotated[str, AfterValidator(_coordinates)] = Field(
        default="",
        description=(
            "Latitude and longitude of the site, for example 50.11,8.68. Used to estimate "
            "round-trip times that are not measured. `intertie status` reports coordinates that "
            "contradict a measured one."
        ),
    )
    trust_domain: TrustDomain = Field(description="Trust domain of the federation.")
    listen: ListenAddress = Field(
        default="127.0.0.1:7171", min_length=1, description="host:port for agents and operators."
    )
    data_port: int | None = Field(
        default=None,
        ge=0,
        le=65_535,
        description=(
            "TCP port of the data server, on the hosts of `listen` and `gateway.listen`. Default: "
            "7177 if `listen` has port 7171, and otherwise any free port."
        ),
    )
    max_queue: int = Field(
        default=10_000,
        ge=1,
        le=1_000_000,
        description="Maximum queued runs. A higher class or another project may double it.",
    )
    max_nodes: int = Field(
        default=NODES_PER_STEP,
        ge=1,
        le=100_000,
        description=(
            "Maximum connected agents. A higher value slows the detection of failed nodes "
            "(docs/operate/sizing.md)."
        ),
    )
    declared_tags: Annotated[dict[str, str], AfterValidator(_declared)] = Field(
        default_factory=dict,
        description=(
            "Capability tags that cannot be measured and that the operator declares for all nodes, "
            'for example {"sovereign": "true"}. They stay marked as declared.'
        ),
    )
    initial_lending: Annotated[Path | None, AfterValidator(_check_lending)] = Field(
        default=None,
        description=(
            "File with the lending policy that applies until `intertie pool lend` sets one. "
            "Without it, the region lends everything."
        ),
    )
    volumes: dict[
        Annotated[str, Field(pattern=f"^{VOLUME_NAME.pattern}$")], RegionVolumeSection
    ] = Field(
        default={},
        description="Directories that tasks see at their own paths, on the nodes that agree, by "
        "name: `path`, `projects`, `writable` (docs/operate/unix-accounts.md).",
    )
    accounts: Annotated[dict[str, dict[str, str]], AfterValidator(_accounts)] = Field(
        default={},
        description="For each project, the Unix accounts of its members. A task at home that names "
        f"one of `volumes` runs as its user's account. Then {TRUST_NOTICE}.",
    )
    federation: FederationSection = FederationSection()
    placement: PlacementSection = PlacementSection()
    network: RegionNetworkSection = RegionNetworkSection()
    grid: GridSection = GridSection()
    health: HealthSection = HealthSection()
    timing: TimingSection = Field(default=TimingSection(), validate_default=True)
    queue: QueueSection = QueueSection()
    log: LogSection = LogSection()
    retention: RetentionSection = RetentionSection()
    blob: BlobSection = BlobSection()
    beacon: BeaconSection = BeaconSection()
    gateway: GatewaySection = GatewaySection()
    console: ConsoleSection = ConsoleSection()
    providers: dict[ProviderName, AnyProviderSection] = Field(
        default_factory=dict,
        description="Clusters on which the region starts pilots, by name "
        "(docs/operate/existing-clusters.md).",
    )

    def lending(self) -> Lending:
        """Read the initial lending policy."""
        return load_lending(self.initial_lending) if self.initial_lending else Lending()

    def data_address(self) -> tuple[set[str], int]:
        """Return the hosts and the port of the data server."""
        hosts = {each.rpartition(":")[0] for each in (self.listen, self.gateway.listen) if each}
        if self.data_port is not None:
            return hosts, self.data_port
        return hosts, default_data_port(self.listen)

    def max_project_bytes(self) -> int:
        """Return `retention.max_project_bytes`, or its default for this blob root."""
        return self.retention.max_project_bytes or self._share_of_blob_root(4)

    def max_copy_bytes(self) -> int:
        """Return `retention.max_copy_bytes`, or its default for this blob root."""
        limit = self.retention.max_copy_bytes
        return self.project_space() if limit is None else limit

    def project_space(self) -> int:
        """Return about how many bytes one project can store, including its running tasks."""
        return int(self._share_of_blob_root(1) * PROJECT_SHARE)

    def max_input_bytes(self) -> int:
        """Return `retention.max_input_bytes`, or its default for this blob root."""
        limit = self.retention.max_input_bytes
        return min(self._share_of_blob_root(5), 1 << 40) if limit is None else limit

    def _share_of_blob_root(self, divisor: int) -> int:
        if self.retention.max_bytes:
            return self.retention.max_bytes // divisor
        if self.blobs_url.startswith("s3://"):
            return 32 << 40
        root = Path(self.blobs_url).absolute()
        existing = next(path for path in (root, *root.parents) if lookup.exists(path))
        total = shutil.disk_usage(existing).total
        return total // divisor or 1 << 40  # Some mounts report no size.

    def as_site(self, incarnation: str, software: str) -> Site:
        """Describe this region and process for the domain."""
        return Site(
            region=self.region,
            jurisdiction=self.jurisdiction,
            incarnation=incarnation,
            software=software,
            is_shared=self.store_url.startswith("postgres"),
            max_queue=self.max_queue,
            queue=self.queue.as_policy(),
            health=self.health.as_policy(),
            declared=self.declared_tags,
            providers=tuple(section.as_policy(name) for name, section in self.providers.items()),
            lending=self.lending(),
            placement=self.as_scheduler().placement,
            volumes=tuple(
                RegionVolume(name=name, **each.model_dump()) for name, each in self.volumes.items()
            ),
            accounts=self.accounts,
        )

    def as_scheduler(self) -> SchedulerSettings:
        """Convert the sections that the operator can override at run time."""
        placement = PlacementPolicy(**self.placement.model_dump())
        return SchedulerSettings(placement=placement, queue=self.queue.as_policy())

    def as_timing(self) -> Timing:
        """Convert to the domain's timing parameters."""
        timing = self.timing
        return Timing(
            agent_lease_ms=timing.agent_lease,
            long_lease_ms=timing.long_lease,
            heartbeat_ms=timing.heartbeat,
            kill_ms=timing.kill,
            delta_ms=timing.delta,
            unknown_after_ms=timing.unknown_after,
            summary_every_ms=timing.summary_interval,
            notice_ms=timing.notice,
            staging_allowance_ms=timing.staging_allowance,
            forecast_step_ms=timing.forecast_step,
        )

    @property
    def origin(self) -> str:
        """The origin (name) of the metering log, which is also the name of its key."""
        return f"{self.trust_domain}/region/{self.region}/metering"

    @property
    def statement_keys(self) -> tuple[StatementKey, ...]:
        """The public keys that verify grants."""
        return self.federation.statement_keys

    @property
    def witness_keys(self) -> tuple[NoteKey, ...]:
        """The public keys of the witnesses."""
        return self.federation.witness_keys

    @model_validator(mode="after")
    def _check_providers(self) -> Self:
        enrollment = self.enrollment
        if self.providers and not enrollment.listen:
            raise ValueError("providers: pilots must be able to join; set enrollment.listen")
        for key, addresses in (
            ("join_endpoints", enrollment.join_endpoints or (enrollment.listen,)),
            ("endpoints", enrollment.endpoints or (self.listen,)),
        ):
            if self.providers and addresses[0].startswith(("0.0.0.0:", "[::]:")):
                raise ValueError(f"enrollment.{key}: set the host:port that pilots connect to")
        return self

    @model_validator(mode="after")
    def _check_volumes(self) -> Self:
        offered = [project for volume in self.volumes.values() for project in volume.projects]
        if len(offered) > _MAX_VOLUME_OFFERS:
            raise ValueError(f"volumes: they may list at most {_MAX_VOLUME_OFFERS} projects in all")
        for project in self.accounts:
            if not {"*", project} & set(offered):
                raise ValueError(
                    f"accounts.{project}: only a task with a volume runs as an account, and no "
                    "volume lists this project. Add it to `projects` of a table [volumes.NAME]"
                )
        return self

    @field_validator("timing")
    @classmethod
    def _scale_timing(cls, timing: TimingSection, info: ValidationInfo) -> TimingSection:
        return timing.for_nodes(info.data.get("max_nodes", 1))  # It is absent if it is invalid.

    @model_validator(mode="after")
    def _check_consistency(self) -> Self:
        timing = self.timing
        if timing.heartbeat * 3 > timing.agent_lease:
            message = (
                "timing.heartbeat: must be at most a third of timing.agent_lease, or one lost "
                f"heartbeat stops runs. It is {timing.heartbeat / 1000:g}s"
            )
            raise ValueError(message)
        heartbeat_ms = self.as_timing().heartbeat_every_ms
        for key in ("unknown_after", "session_timeout"):
            if getattr(timing, key) < 2 * heartbeat_ms:
                raise ValueError(
                    f"timing.{key}: must be at least two heartbeats ({heartbeat_ms / 500:g}s), "
                    "or one late heartbeat ends a session"
                )
        if timing.session_timeout > timing.unknown_after:
            raise ValueError("timing.session_timeout: must be at most timing.unknown_after")
        if timing.kill + timing.delta >= timing.agent_lease:
            message = (
                "timing.agent_lease: must be longer than timing.kill plus timing.delta, or a "
                "`move` run has no time to run"
            )
            raise ValueError(message)
        if self.federation.endpoints and not self.federation.grant_keys:
            raise ValueError("federation.grant_keys: is empty, so no assignment can be verified")
        if self.federation.endpoints and not self.federation.witnesses:
            raise ValueError("federation.witnesses: is empty, so no cosignature can be verified")
        return self
