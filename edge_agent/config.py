"""The agent's configuration.

Flags override `INTERTIE_AGENT_*` environment variables, which override the TOML file. See
`serverlib.config`.
"""

import os
import sys
from collections.abc import Mapping
from ipaddress import ip_network
from pathlib import Path
from typing import Annotated, ClassVar, Self

from pydantic import AfterValidator, Field, model_validator
from pydantic_settings import SettingsConfigDict

from edge_agent.domain.settings import (
    CDI_DIRECTORIES,
    AgentSettings,
    ImageSettings,
    PythonSettings,
    SandboxSettings,
    TelemetrySettings,
    Volume,
)
from intertie.base.programs import commands_directory
from intertie.errors import IntertieError
from intertie.model.inputs import VOLUME_NAME
from intertie.model.jurisdiction import path_error
from intertie.model.names import NODE
from intertie.model.pool import Location
from intertie.model.report_limits import MAX_LOG_BYTES
from intertie.model.units import parse_milli
from intertie.model.unix_accounts import TRUST_NOTICE, volume_path_error
from serverlib.config import (
    NESTED,
    ByteCount,
    Bytes,
    EgressRuleText,
    Endpoint,
    ListenAddress,
    Millis,
    MirroredNetworkSection,
    RegionId,
    Section,
    Settings,
    TrustDomain,
    millis,
)
from serverlib.logscan.rules import load_rules
from serverlib.model.egress import parse_egress_rule
from serverlib.rules.capability.simulated import simulated_devices
from serverlib.rules.capability.sizing import THREADS
from serverlib.rules.capability.topology import DOMAIN_NAME

LAST_UID = 2**31


def _node_id(text: str) -> str:
    if NODE.fullmatch(text) is None:
        raise ValueError(f"{text[:40]!r} is not a node id: [a-z0-9][a-z0-9.-]{{0,62}}")
    return text


def _site(text: str) -> str:
    problem = path_error(text) if text else ""
    if problem:
        raise ValueError(problem)
    return text


def _cores(text: str) -> str:
    try:
        parse_milli(text)
    except IntertieError as error:
        raise ValueError(error.fields[0].description) from None
    return text


def _fake_gpus(text: str) -> str:
    if text:
        simulated_devices(text)
    return text


DomainName = Annotated[str, Field(pattern=f"^({DOMAIN_NAME})?$")]
Bandwidth = Annotated[float, Field(ge=0, le=1e5)]


class TopologySection(Section):
    """Where the node is in the network. Names must be unique within the region."""

    rack: DomainName = Field(default="", description="The node's rack.")
    block: DomainName = Field(default="", description="The group of racks that share switches.")
    nvlink: DomainName = Field(default="", description="An NVLink domain that spans nodes.")
    fabric: DomainName = Field(default="", description="The RDMA network that the node is on.")
    network_bandwidth: Bandwidth = Field(default=0, description="Gbit/s to other nodes.")
    storage_bandwidth: Bandwidth = Field(default=0, description="GB/s at which it reads storage.")


class CapacitySection(Section):
    """Limits on the advertised resources, for a machine that has other work. 0 means no limit."""

    cpu: Annotated[str, AfterValidator(_cores)] = Field(
        default="0",
        coerce_numbers_to_str=True,
        description="CPU cores for all tasks together, such as `2` or `0.5`.",
    )
    memory: Bytes = Field(default=0, ge=0, description="Memory for all tasks together.")
    disk: Bytes = Field(default=0, ge=0, description="Disk space for all tasks together.")
    disk_reserve: Bytes = Field(
        default=0,
        ge=0,
        description="Free disk space that is not offered to tasks. 0 means 5%, up to 1 GiB.",
    )

    @property
    def cpu_millis(self) -> int:
        """The CPU limit in thousandths of a core."""
        return parse_milli(self.cpu)


class TimingSection(Section):
    """Timeouts and intervals, written as durations such as `90s` or `5m`."""

    kill: Millis = Field(
        default=millis("10s"),
        gt=0,
        description=(
            "Maximum time to kill a run and verify its death. Must not exceed the region's "
            "`timing.kill`."
        ),
    )
    delta: Millis = Field(
        default=millis("1s"),
        ge=0,
        description=(
            "Safety margin subtracted from each lease. The region's value applies if it is larger."
        ),
    )
    resend: Millis = Field(
        default=millis("5s"),
        gt=0,
        description="Interval at which unacknowledged updates are resent to the region.",
    )
    grace: Millis = Field(
        default=millis("10s"),
        ge=0,
        description="Time between SIGTERM and SIGKILL when a task reaches its timeout.",
    )
    transfer_stall: Millis = Field(
        default=millis("1m"),
        gt=0,
        description="How long to retry a failing S3 or web server. Outputs get five times this, "
        "and a rate limit ten times.",
    )
    staging: Millis = Field(
        default=millis("24h"),
        gt=0,
        description="How long staging may make no progress, not counting time without the region.",
    )
    check: Millis = Field(default=millis("2m"), gt=0, description="Timeout of `check_command`.")
    reconnect_max: Millis = Field(
        default=millis("5s"),
        gt=0,
        description="Maximum reconnect delay. The delay doubles after each failed attempt.",
    )


class TaskSection(Section):
    """Limits that apply to every task in addition to its spec."""

    log_bytes: ByteCount = Field(
        default=256 << 20,
        ge=65_536,
        le=MAX_LOG_BYTES,
        description="Bytes of each log stream that the node buffers for the region. Above 16 MiB, "
        "a run gets at most a tenth of its `resources.disk`.",
    )
    pids: int = Field(
        default=THREADS,
        ge=1,
        description="Processes and threads for each core or accelerator of a run.",
    )
    cgroup: str = Field(
        default="auto",
        pattern="^(auto|none)$",
        description="`auto` uses cgroups if available. `none` enforces limits by sampling.",
    )
    low_weight: bool = Field(
        default=True,
        description=(
            "On cgroup v1 outside a systemd unit, tasks yield CPU and I/O to the rest of the host. "
            "In a unit, the weights of `intertie.slice` decide."
        ),
    )


def _rules_file(path: str) -> str:
    try:
        load_rules(path)
    except IntertieError as exc:
        raise ValueError(exc.message.removeprefix("rules: ")) from None
    return path


class DiagnosisSection(Section):
    """How the node explains failures (docs/tasks/failures.md)."""

    rules: Annotated[str, AfterValidator(lambda path: path and _rules_file(path))] = Field(
        default="", description="A TOML file with log rules, in addition to the built-in ones."
    )


def _address_range(text: str) -> str:
    try:
        return str(ip_network(text.strip("[]"), strict=False))
    except ValueError:
        raise ValueError(
            f"{text[:80]!r} is not an address or a range, such as 192.0.2.0/24"
        ) from None


def _host_path(text: str) -> str:
    path = text.removesuffix(":rw")
    if not path.startswith("/") or os.path.normpath(path) == "/":
        raise ValueError(f"{text[:80]!r} is not an absolute path below /, such as /opt/cuda")
    return text


def _variable(name: str) -> str:
    if name.lower() in ("http_proxy", "https_proxy", "all_proxy"):
        raise ValueError("would let tasks evade the egress policy; set network.proxy instead")
    return name


class SandboxSection(Section):
    """What tasks and staging can reach (docs/tasks/sandbox.md)."""

    mode: str = Field(
        default="auto",
        pattern="^(auto|required|off)$",
        description=(
            "`auto` uses the sandbox if the machine supports it. With `required`, the agent does "
            "not start without it."
        ),
    )
    network: str = Field(
        default="filtered",
        pattern="^(filtered|restricted|host|auto|none)$",
        description=(
            "The network of tasks. `filtered` is the internet and `allow_egress`. "
            "`restricted` is only `allow_egress`, also for staging. `host` is the host's network, "
            "unfiltered. `auto` is `filtered` if the machine supports it, and otherwise `host`."
        ),
    )
    veth: bool = Field(
        default=True,
        description=(
            "Under a root agent, connect tasks with veth and NAT if that works. It adds firewall "
            "and routing rules to the host while tasks run. Off by default on pilots."
        ),
    )
    gang_host_network: bool = Field(
        default=False,
        description=(
            "Let a gang use the host's network, unfiltered, if it asks for RDMA or the node "
            "cannot use veth."
        ),
    )
    guests_without_sandbox: bool = Field(
        default=False,
        description="Run the federation's tasks even if there is no sandbox.",
    )
    allow_egress: list[EgressRuleText] = Field(
        default=[],
        description=(
            "Private destinations that tasks and staging may reach, such as `10.1.0.0/16`, "
            "`registry.corp:443` or `127.0.0.1:5000`."
        ),
    )
    deny_egress: list[Annotated[str, AfterValidator(_address_range)]] = Field(
        default=[],
        description=(
            "Ranges that tasks and staging must not reach, such as the site's public addresses. "
            "Private ranges, the node's own subnets and port 25 are closed already."
        ),
    )
    max_bandwidth: Bytes = Field(
        default=0,
        ge=0,
        le=16 << 30,
        description=(
            "Bytes per second for all tasks and staging together, in each direction. It needs "
            "veth. 0 means no limit."
        ),
    )
    imex_for_all: bool = Field(
        default=False,
        description="Give the IMEX channel to all tasks, and not only to gangs that ask for it.",
    )
    host_paths: list[Annotated[str, AfterValidator(_host_path)]] = Field(
        default=[],
        description="Host paths that all tasks see. They are read-only, unless written `PATH:rw`.",
    )
    env: dict[Annotated[str, AfterValidator(_variable)], str] = Field(
        default={},
        description="Default variables of tasks and staging, such as `NCCL_DEBUG`. Not secret.",
    )

    @model_validator(mode="after")
    def _can_enforce(self) -> Self:
        if self.network == "host" and (self.deny_egress or self.max_bandwidth):
            raise ValueError('deny_egress and max_bandwidth need another network than "host"')
        return self

    def as_settings(self) -> SandboxSettings:
        """Convert to plain values."""
        paths = {
            os.path.normpath(p.removesuffix(":rw")): p.endswith(":rw") for p in self.host_paths
        }
        return SandboxSettings(
            mode=self.mode,
            network=self.network,
            veth=self.veth,
            gang_host_network=self.gang_host_network,
            guests_without_sandbox=self.guests_without_sandbox,
            allow_egress=tuple(map(parse_egress_rule, self.allow_egress)),
            deny_egress=tuple(self.deny_egress),
            max_bandwidth=self.max_bandwidth,
            imex_for_all=self.imex_for_all,
            host_paths=paths,
            env=self.env,
        )


class ImageSection(Section):
    """How the node pulls container images (docs/tasks/environments.md)."""

    auth_file: str = Field(
        default="",
        pattern="^(/.*)?$",
        description="Absolute path of a file that `skopeo login --authfile` wrote.",
    )
    auth_projects: list[str] = Field(
        default=[],
        description=(
            "Projects whose pulls use `auth_file`. Empty means home projects and native tasks. "
            "`*` is every project of your own federation."
        ),
    )
    cdi_directories: list[str] = Field(
        default=list(CDI_DIRECTORIES),
        description="Directories with the CDI files of the accelerators. Later ones take priority.",
    )
    max_size: Bytes = Field(
        default=64 << 30, gt=0, description="Maximum unpacked size of an image."
    )

    def as_settings(self) -> ImageSettings:
        """Convert to plain values."""
        return ImageSettings(
            auth_file=self.auth_file,
            auth_projects=tuple(self.auth_projects),
            cdi_directories=tuple(self.cdi_directories),
            max_bytes=self.max_size,
        )


def _directory(text: str) -> str:
    if text and not (Path(text).is_absolute() and Path(text).is_dir()):
        raise ValueError(f"{text[:80]!r} is not the absolute path of a directory")
    return text


class PythonSection(Section):
    """How the node builds `run.python` and `run.build` (docs/tasks/environments.md)."""

    wheel_dir: Annotated[str, AfterValidator(_directory)] = Field(
        default="", description="World-readable directory of wheels, searched with the index."
    )
    max_size: Bytes = Field(
        default=32 << 30, gt=0, description="Maximum size of an environment or a layer."
    )
    timeout: Millis = Field(default=millis("1h"), gt=0, description="Maximum time of one build.")

    def as_settings(self) -> PythonSettings:
        """Convert to plain values."""
        return PythonSettings(
            wheel_dir=self.wheel_dir,
            max_bytes=self.max_size,
            timeout_ms=self.timeout,
        )


class TelemetrySection(Section):
    """What the node measures for the scheduler (docs/tasks/compute-units.md)."""

    host: bool = Field(default=True, description="Report the load of the host to the scheduler.")
    cpu_probe: bool = Field(default=True, description="Measure a CPU core at the first start.")
    device_probes: dict[str, Annotated[list[str], Field(min_length=1)]] = Field(
        default={}, description="The command that measures a device, by vendor such as `nvidia`."
    )
    probe_cache: str = Field(default="probes", description="Results, relative to `state_dir`.")
    coolant_limit: float = Field(
        default=50.0,
        gt=0,
        le=100,
        description="The limit in °C of a coolant sensor that states none.",
    )
    redfish_url: str = Field(
        default="",
        pattern="^(https?://.+)?$",
        description="A Redfish Sensor, Thermal or CoolantConnector with the coolant's temperature.",
    )
    redfish_credentials_file: str = Field(
        default="", description="A file with `USER:PASSWORD` of a read-only Redfish account."
    )
    redfish_ca_file: str = Field(
        default="", description="The CA of the Redfish service, if the system does not trust it."
    )

    def as_settings(self, state_dir: Path) -> TelemetrySettings:
        """Convert to plain values."""
        return TelemetrySettings(
            **self.model_dump(exclude={"probe_cache"}),
            probe_cache=str(state_dir / self.probe_cache),
        )


class ServicesSection(Section):
    """The inbound port for replicas of services (docs/tasks/services.md)."""

    listen: ListenAddress = Field(
        default="",
        description=(
            "host:port at which the region's gateway reaches replicas, such as `0.0.0.0:7176`. If "
            "empty, the node runs no replicas. Needs HAProxy."
        ),
    )
    without_sandbox: bool = Field(
        default=False,
        description=(
            "Run replicas even if there is no sandbox. Each gets another `$PORT`, at which every "
            "process of the node can call it without a key. For development only."
        ),
    )


class VolumeSection(Section):
    """A directory that tasks mount with `volume:NAME` (docs/tasks/datasets.md)."""

    path: Path = Field(description="Absolute path of the directory on this node.")
    projects: list[str] = Field(
        min_length=1, description="The projects that may use it. `*` allows all projects."
    )
    writable: bool = Field(default=False, description="Allow `mode: write`.")

    @model_validator(mode="after")
    def _check_path(self) -> Self:
        if not self.path.is_absolute():
            raise ValueError(f"path: {self.path} is not an absolute path")
        return self


def _account_directory(text: str) -> str:
    if problem := volume_path_error(text):
        raise ValueError(problem)
    return text


def _this_version(directory: str) -> str:
    """Replace the bundle's link to its current version, so that an upgrade changes no run."""
    is_own = Path(directory) == commands_directory()
    return str(Path(sys.executable).parent) if is_own else directory


class Config(Settings):
    """All settings of an agent."""

    model_config = SettingsConfigDict(
        extra="forbid", frozen=True, env_nested_delimiter=NESTED, env_prefix="INTERTIE_AGENT_"
    )

    removed: ClassVar[Mapping[str, str]] = {
        "timing.reconnect": "timing.reconnect_max divided by 25"
    }

    node: Annotated[str, AfterValidator(_node_id)] = Field(
        description="ID of this node. Must match its certificate."
    )
    region: RegionId = Field(description="ID of the region that the node belongs to.")
    scheduler: Endpoint = Field(description="host:port of the region's scheduler.")
    trust_domain: TrustDomain = Field(description="The federation's trust domain.")
    site: Annotated[str, AfterValidator(_site)] = Field(
        default="", description="Jurisdiction path of the node. Defaults to the region's."
    )
    address: str = Field(
        default="",
        pattern=r"^[A-Za-z0-9.:-]{0,253}$",
        description=(
            "Host name or IP address at which other nodes of the region reach this one. Defaults "
            "to the source address that the region sees."
        ),
    )
    state_dir: Path = Field(
        description="Absolute path of the directory for runs, logs and cached blobs."
    )
    identity_dir: Path = Field(
        description="Directory with key.pem, cert.pem, trust.pem and region-trust.pem."
    )
    renew: bool = Field(
        default=False,
        description="Renew the certificate through the region. Works only if the region issued it.",
    )
    metrics_host: str = Field(
        default="127.0.0.1",
        description="Address of /metrics and /healthz. They have no authentication.",
    )
    metrics_port: int = Field(
        default=0,
        ge=0,
        le=65_535,
        description="Port of /metrics and /healthz. 0 picks a free port.",
    )
    log_level: str = Field(
        default="INFO", pattern="^(DEBUG|INFO|WARNING|ERROR)$", description="Minimum log level."
    )
    task_path: str = Field(
        default="",
        description=(
            "Colon-separated directories that come first in the PATH of tasks. The users of tasks "
            "must be able to enter them."
        ),
    )
    uid_base: int = Field(
        default=60_000,
        ge=0,
        description=(
            "First user ID for tasks. Agents on one machine need disjoint ranges. If it is 0 or "
            "the agent is not root, tasks run as the agent's user, without isolation."
        ),
    )
    uid_count: int = Field(
        default=1_000,
        ge=1,
        le=20_000,
        description=(
            "Number of user IDs. The node holds at most so many runs, and never over 1,024. "
            "Further runs wait in the region's queue."
        ),
    )
    cache: Bytes = Field(
        default=0,
        ge=0,
        description=(
            "Size limit of the cache of uploads and snapshots in `state_dir`/cache. With 0, "
            "only the disk limits it: it takes at most half of the free space."
        ),
    )
    directory_cache: Bytes = Field(
        default=0,
        ge=0,
        description=(
            "Size of the cache of images, Python environments and remote inputs in "
            "`state_dir`/trees. 0 means half of the file system."
        ),
    )
    fake_gpus: Annotated[str, AfterValidator(_fake_gpus)] = Field(
        default="",
        description=(
            "For development: use simulated devices, such as `H100:8` or `910B:4`, not real ones."
        ),
    )
    check_command: str = Field(
        default="",
        description="Shell command that checks devices around each run "
        "(docs/operate/node-health.md).",
    )
    volumes: dict[Annotated[str, Field(pattern=f"^{VOLUME_NAME.pattern}$")], VolumeSection] = Field(
        default={},
        description="Directories that tasks may mount, by name: `path`, `projects`, `writable`.",
    )
    account_directories: list[Annotated[str, AfterValidator(_account_directory)]] = Field(
        default=[],
        description="Directories in which the region may declare volumes. With any, the region may "
        f"run tasks as the regular accounts of this host. Then {TRUST_NOTICE} "
        "(docs/operate/unix-accounts.md).",
    )
    capacity: CapacitySection = CapacitySection()
    topology: TopologySection = TopologySection()
    timing: TimingSection = TimingSection()
    task: TaskSection = TaskSection()
    diagnosis: DiagnosisSection = DiagnosisSection()
    network: MirroredNetworkSection = MirroredNetworkSection()
    sandbox: SandboxSection = SandboxSection()
    services: ServicesSection = ServicesSection()
    images: ImageSection = ImageSection()
    python: PythonSection = PythonSection()
    telemetry: TelemetrySection = TelemetrySection()

    @model_validator(mode="after")
    def _check_paths_and_uids(self) -> Self:
        if not self.state_dir.is_absolute():
            raise ValueError(
                "state_dir must be an absolute path, because tasks receive paths below it"
            )
        if self.uid_base + self.uid_count > LAST_UID:
            raise ValueError(f"uid_base + uid_count must be at most {LAST_UID}")
        return self

    def as_settings(self) -> AgentSettings:
        """Convert to plain values. Tasks get their own user IDs only if this process is root."""
        may_change_users = os.geteuid() == 0
        return AgentSettings(
            node=self.node,
            region=self.region,
            scheduler=self.scheduler,
            trust_domain=self.trust_domain,
            site=self.site,
            address=self.address,
            state_dir=str(self.state_dir),
            identity_dir=str(self.identity_dir.absolute()),
            renew=self.renew,
            metrics_host=self.metrics_host,
            metrics_port=self.metrics_port,
            log_level=self.log_level,
            task_path=tuple(_this_version(part) for part in self.task_path.split(":") if part),
            uid_base=self.uid_base,
            uid_count=self.uid_count,
            first_uid=self.uid_base if self.uid_base and may_change_users else None,
            cache_bytes=self.cache,
            directory_cache_bytes=self.directory_cache,
            volumes={
                name: Volume(path=str(v.path), projects=tuple(v.projects), writable=v.writable)
                for name, v in self.volumes.items()
            },
            account_directories=tuple(self.account_directories),
            transfer_stall_ms=self.timing.transfer_stall,
            staging_ms=self.timing.staging,
            cpu=self.capacity.cpu_millis,
            memory=self.capacity.memory,
            disk=self.capacity.disk,
            disk_reserve=self.capacity.disk_reserve,
            kill_ms=self.timing.kill,
            delta_ms=self.timing.delta,
            resend_ms=self.timing.resend,
            grace_ms=self.timing.grace,
            reconnect_ms=max(1, self.timing.reconnect_max // 25),
            reconnect_max_ms=self.timing.reconnect_max,
            log_bytes=self.task.log_bytes,
            pids=self.task.pids,
            cgroup=self.task.cgroup,
            low_weight=self.task.low_weight,
            rules_file=self.diagnosis.rules,
            location=Location(**self.topology.model_dump(include=set(Location.__struct_fields__))),
            network_bandwidth=self.topology.network_bandwidth,
            storage_bandwidth=self.topology.storage_bandwidth,
            fake_gpus=self.fake_gpus,
            check_command=self.check_command,
            check_timeout_ms=self.timing.check,
            services_listen=self.services.listen,
            services_without_sandbox=self.services.without_sandbox,
            network=self.network.as_settings(),
            sandbox=self.sandbox.as_settings(),
            images=self.images.as_settings(),
            python=self.python.as_settings(),
            telemetry=self.telemetry.as_settings(self.state_dir),
        )
