"""Definitions of all metrics. docs/reference/metrics.md is generated from this file.

Names follow the Prometheus conventions (base units, `_total`, `_seconds`). Labels must have few
values, so never use a task, request, node or user as a label. Regions, projects and accounts are
allowed, because only administrators create them.
"""

from collections.abc import Sequence
from dataclasses import dataclass

LATENCY_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
WAIT_SECONDS = (
    0.25,
    1.0,
    2.5,
    5.0,
    15.0,
    30.0,
    60.0,
    120.0,
    300.0,
    900.0,
    3600.0,
    14400.0,
    86400.0,
)


@dataclass(frozen=True, slots=True)
class Metric:
    """The name, help text and label names of a metric."""

    name: str
    help: str
    labels: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class CounterMetric(Metric):
    """A Prometheus counter."""


@dataclass(frozen=True, slots=True)
class GaugeMetric(Metric):
    """A Prometheus gauge."""


@dataclass(frozen=True, slots=True)
class HistogramMetric(Metric):
    """A Prometheus histogram."""

    buckets: tuple[float, ...] = LATENCY_SECONDS


BUILD = GaugeMetric(
    "intertie_build_info", "Always 1; the labels give the running version.", ("version", "service")
)
BACKUP_TIME = GaugeMetric(
    "intertie_backup_last_success_seconds",
    "Unix time of the last scheduled backup, or 0. Only a server with `backup.url` reports it.",
)
BACKUP_FAILING = GaugeMetric("intertie_backup_failing", "1 if the last scheduled backup failed.")
LONGEST_STEP = GaugeMetric(
    "intertie_event_loop_step_cpu_seconds_max",
    "The most CPU time that a task has used on the event loop without yielding, since startup.",
)

RPC_HANDLED = CounterMetric(
    "intertie_rpc_handled_total", "Completed calls, by gRPC status code.", ("method", "code")
)
RPC_SECONDS = HistogramMetric(
    "intertie_rpc_seconds", "Duration of unary calls on the server.", ("method",)
)
RPC_IN_FLIGHT = GaugeMetric("intertie_rpc_in_flight", "Calls and streams in progress.", ("method",))
RPC_REFUSED = CounterMetric(
    "intertie_rpc_refused_total",
    "Calls rejected before their handler ran, by error reason.",
    ("reason",),
)
RPC_STREAMS_ABORTED = CounterMetric(
    "intertie_rpc_streams_aborted_total",
    "Streams aborted by a ban or certificate expiry.",
    ("reason",),
)
CERTIFICATE_EXPIRY = GaugeMetric(
    "intertie_certificate_not_after_seconds", "Expiry of this process's certificate (Unix time)."
)
CERTIFICATE_START = GaugeMetric(
    "intertie_certificate_not_before_seconds", "Start of that certificate's validity (Unix time)."
)
CA_EXPIRY = GaugeMetric(
    "intertie_ca_not_after_seconds",
    "Expiry of the `root` CA, and of the first `issuer` of this process to expire (Unix time).",
    ("ca",),
)
CERTIFICATE_ROTATIONS = CounterMetric(
    "intertie_certificate_rotations_total",
    "Attempts to load a rotated server certificate.",
    ("result",),
)
CHANNELS_REBUILT = CounterMetric(
    "intertie_channels_rebuilt_total", "Client channels replaced because of a new certificate."
)

ALARMS = CounterMetric(
    "intertie_alarms_total", "Events that need an operator; see the log for details.", ("kind",)
)
RESCHEDULING_PAUSED = GaugeMetric(
    "intertie_rescheduling_paused", "1 while the circuit breaker has paused rescheduling."
)
LIVE_TASKS = GaugeMetric("intertie_federation_live_tasks", "Tasks that are not in a final state.")
ATTACHED_REGIONS = GaugeMetric(
    "intertie_federation_attached_regions", "Regions with an open federation session."
)
STORE_AVAILABLE = GaugeMetric("intertie_store_available", "1 while the store accepts commits.")

LEADER = GaugeMetric("intertie_federation_leader", "1 on the leader, 0 on a standby.")
REGION_CONNECTED = GaugeMetric(
    "intertie_federation_region_connected", "1 if a member region has a session.", ("region",)
)
TASKS = GaugeMetric(
    "intertie_federation_tasks", "Live tasks, without arrays, by state.", ("state",)
)
TASKS_ENDED = CounterMetric(
    "intertie_federation_tasks_ended_total",
    "Tasks that reached a final state. Only failed tasks have a class.",
    ("state", "failure_class"),
)
SWEEP_STARTS = CounterMetric(
    "intertie_federation_sweep_starts_total",
    "Tasks that got free resources only through the sweep, because no event had woken them.",
)
TASK_WAIT = HistogramMetric(
    "intertie_federation_task_wait_seconds",
    "Time from the submission of a task, or the end of its dependencies, to its first start.",
    ("priority",),
    WAIT_SECONDS,
)
_PROJECT, _ACCOUNT = ("project", "currency"), ("account", "unit")
PROJECT_SPENT = GaugeMetric("intertie_project_spent", "Rated charges in this UTC month.", _PROJECT)
PROJECT_BUDGET = GaugeMetric("intertie_project_budget", "The monthly budget, if any.", _PROJECT)
ACCOUNT_BALANCE = GaugeMetric(
    "intertie_account_balance", "What is left of the valid prepaid packages.", _ACCOUNT
)
ACCOUNT_LOW = GaugeMetric(
    "intertie_account_balance_low", "1 if a balance that limits runs is low.", _ACCOUNT
)
PACKAGE_EXPIRY = GaugeMetric(
    "intertie_account_package_not_after_seconds",
    "The next expiry of a package that is not used up (Unix time).",
    _ACCOUNT,
)
CREDENTIAL_EXPIRY = GaugeMetric(
    "intertie_credential_not_after_seconds",
    "Expiry of a service account's secret that is not revoked (Unix time).",
    ("credential", "subject"),
)

REGION_ATTACHED = GaugeMetric(
    "intertie_region_attached", "1 while the session with the federation is open."
)
PARTNER_ATTACHED = GaugeMetric(
    "intertie_partner_attached", "1 while the session with a partner is open.", ("partner",)
)
PARTNER_LEASE = GaugeMetric(
    "intertie_partner_lease_seconds", "Time left of the lease from a partner.", ("partner",)
)
PARTNER_CERTIFICATE = GaugeMetric(
    "intertie_partner_certificate_expiry_timestamp_seconds",
    "Expiry of the region's certificate in a partner (Unix time).",
    ("partner",),
)
PARTNER_LOG_SIZE = GaugeMetric(
    "intertie_partner_log_size",
    "Like `intertie_log_size`, for the metering log of a partner.",
    ("partner", "stage"),
)
PARTNER_LOG_FORKED = GaugeMetric(
    "intertie_partner_log_forked", "1 if the metering log of a partner has forked.", ("partner",)
)
REGION_UNREACHABLE = GaugeMetric(
    "intertie_region_unreachable_nodes", "Nodes of the pool without a session."
)
RUNS_ENDED = CounterMetric(
    "intertie_region_runs_ended_total",
    "Ended `guest`, `home` and `native` runs. Each rank of a gang counts.",
    ("origin", "outcome"),
)
QUEUE_WAIT = HistogramMetric(
    "intertie_region_queue_wait_seconds",
    "Time from the arrival of a run to its first placement.",
    ("origin",),
    WAIT_SECONDS,
)
QUEUE_AGE = GaugeMetric(
    "intertie_region_oldest_queued_seconds", "Time since the oldest queued run arrived, or 0."
)
CAPACITY = GaugeMetric(
    "intertie_region_capacity",
    "Size of the pool: `cpu` in cores, `memory` in bytes, and `devices`.",
    ("resource",),
)
LENT = GaugeMetric("intertie_region_lent", "What guests may use now.", ("resource",))
ALLOCATED = GaugeMetric(
    "intertie_region_allocated", "What placed runs hold.", ("resource", "origin")
)
MAX_FREE = GaugeMetric(
    "intertie_region_max_free", "The most that is free on any one node.", ("resource",)
)
FREE_DEVICES = GaugeMetric(
    "intertie_region_free_devices", "Free devices of schedulable nodes, with fractions.", ("model",)
)
FRAGMENTED_DEVICES = GaugeMetric(
    "intertie_region_fragmented_devices",
    "The free devices that a typical recent task cannot use (docs/operate/monitoring.md).",
    ("model",),
)
RECLAIM_SECONDS = HistogramMetric(
    "intertie_region_reclaim_seconds",
    "Time until a reclaim had freed its resources, `on_time` or `late`.",
    ("result",),
    WAIT_SECONDS,
)
RECLAIMS_OVERDUE = GaugeMetric(
    "intertie_region_overdue_reclaims", "Reclaims that still wait for guests after their deadline."
)
_PROVIDER = ("provider",)
PILOTS = GaugeMetric("intertie_provider_pilots", "Pilots by state.", (*_PROVIDER, "state"))
PILOT_LIMIT = GaugeMetric("intertie_provider_max_pilots", "How many pilots it may have.", _PROVIDER)
PILOT_FAILURES = CounterMetric(
    "intertie_provider_failures_total", "Pilots that were refused or never joined.", _PROVIDER
)
PROVIDER_HEALTHY = GaugeMetric(
    "intertie_provider_healthy", "0 while `intertie pool node list` reports a problem.", _PROVIDER
)
BLOB_BYTES = CounterMetric(
    "intertie_region_blob_bytes_total",
    "Bytes of blobs that the scheduler's own process has stored (`in`) or read (`out`).",
    ("direction",),
)
DIRECT_BYTES = CounterMetric(
    "intertie_region_direct_bytes_total",
    "Bytes of blobs that bypass the scheduler: stored (`in`), or granted to nodes (`out`) and to "
    "other regions (`egress`).",
    ("direction",),
)
STORED_BYTES = GaugeMetric(
    "intertie_stored_bytes", "Bytes in the blob store. A chunk counts once.", ("project", "class")
)
BLOBS_DAMAGED = GaugeMetric(
    "intertie_blobs_damaged", "Blobs that are damaged or missing, and wait for their repair."
)
BLOBS_FOUND_DAMAGED = GaugeMetric(
    "intertie_blobs_found_damaged",
    "Damaged or missing blobs that were found since the process started, repaired or not.",
)
SCRUB_ENDED = GaugeMetric(
    "intertie_scrub_ended_timestamp_seconds", "When the scrub last finished a pass, or 0."
)
REGION_NODES = GaugeMetric("intertie_region_nodes", "Nodes with an open agent session.")
REGION_RUNS = GaugeMetric(
    "intertie_region_runs", "Runs in the region that are queued or on a node.", ("state",)
)
REGION_UNHEALTHY = GaugeMetric(
    "intertie_region_unhealthy", "Nodes and devices by health state, except OK.", ("kind", "state")
)
SERVICE_REQUESTS = CounterMetric(
    "intertie_service_requests_total",
    "Requests that callers sent to this gateway, by HTTP status.",
    ("project", "service", "code"),
)
SERVICE_SPILLS = CounterMetric(
    "intertie_service_spills_total",
    "Requests that this gateway passed on, by the region that answered.",
    ("project", "service", "region"),
)
SERVICE_SECONDS = HistogramMetric(
    "intertie_service_request_seconds",
    "Time from a caller's request to the end of its response.",
    ("project", "service"),
    (*LATENCY_SECONDS[1:], 30.0, 120.0),
)
LOG_SIZE = GaugeMetric(
    "intertie_log_size",
    (
        "Records in the region's metering log that are durably sequenced, or covered by a "
        "cosigned checkpoint."
    ),
    ("stage",),
)

AGENT_RUNS = GaugeMetric("intertie_agent_runs", "Runs tracked by the agent, including ended ones.")
AGENT_ATTACHED = GaugeMetric(
    "intertie_agent_attached", "1 while the session with the region is open."
)
AGENT_INTERNAL_ERRORS = CounterMetric(
    "intertie_agent_internal_errors_total",
    "Unexpected exceptions in the work for one run. The log has their tracebacks.",
    ("step",),
)
AGENT_SUPERVISOR_STARTS = GaugeMetric(
    "intertie_agent_supervisor_starts", "Supervisor starts since the agent started."
)

_DEVICE = ("device", "uuid", "vendor", "model")


def _reading(name: str, text: str, scale: float = 1) -> tuple[Metric, float]:
    kind = CounterMetric if name.endswith("_total") else GaugeMetric
    return kind(f"intertie_device_{name}", text, _DEVICE), scale


DEVICE_READINGS = {
    "utilization_percent": _reading("utilization_ratio", "Share of time spent computing.", 0.01),
    "memory_used_bytes": _reading("memory_used_bytes", "Device memory in use."),
    "memory_bandwidth_percent": _reading("memory_bandwidth_ratio", "Memory bandwidth used.", 0.01),
    "pcie_rx_bytes_per_s": _reading("pcie_receive_bytes_per_second", "PCIe traffic received."),
    "pcie_tx_bytes_per_s": _reading("pcie_transmit_bytes_per_second", "PCIe traffic sent."),
    "pcie_max_bytes_per_s": _reading("pcie_max_bytes_per_second", "PCIe capacity, one way."),
    "pcie_errors": _reading("pcie_errors_total", "PCIe replays and errors."),
    "link_rx_bytes": _reading("link_receive_bytes_total", "Received over NVLink or the like."),
    "link_tx_bytes": _reading("link_transmit_bytes_total", "Sent over NVLink or the like."),
    "link_errors": _reading("link_errors_total", "Errors of NVLink or the like."),
    "ecc_corrected": _reading("ecc_corrected_total", "Corrected memory errors."),
    "ecc_uncorrected": _reading("ecc_uncorrected_total", "Uncorrected memory errors."),
    "remapped_rows": _reading("remapped_rows_total", "Memory rows replaced by spare ones."),
    "clock_mhz": _reading("clock_hertz", "Clock of the processor cores.", 1e6),
    "power_w": _reading("power_watts", "Power draw."),
    "temperature_c": _reading("temperature_celsius", "Temperature of the device."),
    "temperature_limit_c": _reading("temperature_limit_celsius", "Where the device slows down."),
    "fan_percent": _reading("fan_ratio", "Fan speed relative to its maximum.", 0.01),
}
"""For each reading of a `DeviceSample`, its metric and the factor that gives the base unit."""
DEVICE_UP = GaugeMetric("intertie_device_up", "1 if the device gave its latest readings.", _DEVICE)
DEVICE_MEMORY = GaugeMetric("intertie_device_memory_bytes", "Size of the device memory.", _DEVICE)
DEVICE_THROTTLED = GaugeMetric("intertie_device_throttled", "1 if slowed.", (*_DEVICE, "reason"))
_SENSOR = ("chip", "sensor")
HOST_TEMPERATURE = GaugeMetric("intertie_host_temperature_celsius", "A hwmon sensor.", _SENSOR)
HOST_FAN = GaugeMetric("intertie_host_fan_rpm", "Speed of a fan or pump, from hwmon.", _SENSOR)
HOST_PRESSURE = GaugeMetric(
    "intertie_host_pressure_ratio", "Share of the last 10 s that a process waited.", ("resource",)
)


def all_metrics() -> Sequence[Metric]:
    """Return all metrics defined in this file, sorted by name."""
    found = [value for value in globals().values() if isinstance(value, Metric)]
    found += (metric for metric, _ in DEVICE_READINGS.values())
    return sorted(found, key=lambda metric: metric.name)
