"""The agent's settings as plain values, built by `edge_agent.config`.

The agent process uses these so that it need not load the validation library, which would take a
seventh of its memory.
"""

from collections.abc import Mapping

from intertie.base.values import Value, field
from intertie.model.pool import Location
from intertie.model.site_network import SiteNetwork
from serverlib.model.egress import EgressRule

CDI_DIRECTORIES = ("/etc/cdi", "/var/run/cdi")
VOLUME_UIDS = range(2_010_000_000, 2_140_000_000)
"""Above the IDs of SSSD, and below those that systemd reserves and those of `id_ranges`."""


class SandboxSettings(Value, frozen=True, kw_only=True):
    """The `[sandbox]` section. `host_paths` maps a path to whether tasks may write to it."""

    mode: str = "auto"
    network: str = "filtered"
    veth: bool = False
    gang_host_network: bool = False
    guests_without_sandbox: bool = False
    allow_egress: tuple[EgressRule, ...] = ()
    deny_egress: tuple[str, ...] = ()
    max_bandwidth: int = 0
    imex_for_all: bool = False
    host_paths: Mapping[str, bool] = field(default_factory=dict)
    resolved_paths: Mapping[str, str] | None = None
    """In an agent, the real path of each of the `host_paths` that is available."""
    env: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_restricted(self) -> bool:
        """Whether `allow_egress` is all that tasks and staging may reach."""
        return self.network == "restricted"

    @property
    def egress_remedy(self) -> str:
        """Advice for a server that staging cannot reach, or "" if the internet is open."""
        if not self.is_restricted:
            return ""
        return "This node reaches only the servers that its operator lists in allow_egress."


class ImageSettings(Value, frozen=True, kw_only=True):
    """The `[images]` section."""

    auth_file: str
    auth_projects: tuple[str, ...]
    cdi_directories: tuple[str, ...]
    max_bytes: int


class PythonSettings(Value, frozen=True, kw_only=True):
    """The `[python]` section."""

    wheel_dir: str
    max_bytes: int
    timeout_ms: int


class TelemetrySettings(Value, frozen=True, kw_only=True):
    """The `[telemetry]` section."""

    host: bool = False
    cpu_probe: bool = False
    device_probes: Mapping[str, list[str]] = field(default_factory=dict)
    probe_timeout_ms: int = 120_000
    probe_cache: str = ""
    coolant_limit: float = 50.0
    redfish_url: str = ""
    redfish_credentials_file: str = ""
    redfish_ca_file: str = ""


class Volume(Value, frozen=True, kw_only=True):
    """A directory that the operator offers to some projects. `*` stands for all projects."""

    path: str
    projects: tuple[str, ...]
    writable: bool


class AgentSettings(Value, frozen=True, kw_only=True):
    """Durations are in ms and sizes in bytes. `edge_agent.config` describes each field.

    If `first_uid` is None, tasks run as the agent's own user. `cpu`, `memory` and `disk` limit the
    advertised capacity; 0 means no limit.
    """

    node: str
    region: str
    scheduler: str
    trust_domain: str
    site: str
    address: str
    state_dir: str
    identity_dir: str
    renew: bool
    metrics_host: str
    metrics_port: int
    log_level: str
    task_path: tuple[str, ...]
    uid_base: int
    uid_count: int
    first_uid: int | None
    cache_bytes: int
    directory_cache_bytes: int
    volumes: Mapping[str, Volume]
    transfer_stall_ms: int
    staging_ms: int
    cpu: int
    memory: int
    disk: int
    disk_reserve: int
    kill_ms: int
    delta_ms: int
    resend_ms: int
    grace_ms: int
    reconnect_ms: int
    reconnect_max_ms: int
    log_bytes: int
    pids: int
    cgroup: str
    low_weight: bool = False
    rules_file: str
    location: Location = Location()
    network_bandwidth: float = 0.0
    storage_bandwidth: float = 0.0
    fake_gpus: str = ""
    check_command: str = ""
    check_timeout_ms: int = 120_000
    account_directories: tuple[str, ...] = ()
    services_listen: str = ""
    services_without_sandbox: bool = False
    pilot_grace_ms: int | None = None
    """Set only on a pilot: the time between SIGTERM and SIGKILL for its job."""
    had_sandbox: bool = False
    """Whether the sandbox worked before the agent restarted itself. It then never runs without."""
    needs_full_test: bool = False
    """Whether the full self-test failed before the agent restarted itself."""
    host_faults: Mapping[str, str] = field(default_factory=dict)
    """By run, what had stopped working under it when the agent restarted itself."""
    failed_devices: Mapping[str, str] = field(default_factory=dict)
    """Why devices failed their computation before the agent restarted itself, by UUID."""
    failed_in_image: Mapping[str, str] = field(default_factory=dict)
    """Likewise, for the devices that failed only in an image."""
    network: SiteNetwork = SiteNetwork()
    """The node's own table, which overrides its region's."""
    sandbox: SandboxSettings
    images: ImageSettings
    python: PythonSettings
    telemetry: TelemetrySettings = TelemetrySettings()
