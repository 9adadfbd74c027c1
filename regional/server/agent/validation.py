"""Validate messages from agents before they reach the core.

The core asserts its invariants and builds usage records directly from samples, so invalid input
must be rejected here. An invalid message ends the session with an error. A node's identity comes
only from its certificate.
"""

import re

from msgspec import msgpack
from msgspec.structs import astuple

from intertie.errors import IntertieError, PeerError, Reason, error
from intertie.identity.identity import Identity
from intertie.model.features import are_features_valid
from intertie.model.health import MAX_ERROR_TEXT, DeviceReport
from intertie.model.images import DIGEST
from intertie.model.jurisdiction import covers, path_error
from intertie.model.names import TaskName
from intertie.model.pool import NodeCapability
from intertie.model.report_limits import listing_error
from intertie.model.requires import requirement_error
from intertie.model.run_conditions import NODE_KINDS
from intertie.model.states import RunState
from intertie.model.tags import SANDBOX_TAGS
from intertie.model.telemetry import telemetry_error
from intertie.model.token import Token
from intertie.model.validate.limits import MAX_BYTES, MAX_CPU, MAX_OUTPUTS
from intertie.rules.residency.cache_keys import is_valid_summary
from intertie.transport.versions import negotiate
from regional.domain.placement.resources import device_kind
from regional.domain.runs.usage import MAX_INSTANT_MS, sample_error
from serverlib.model.agent_session import (
    AgentHello,
    AgentRunUpdate,
    CheckpointOffer,
    FromAgent,
    Heartbeat,
    UsageSample,
)
from serverlib.model.pilots import PILOT_PREFIX, PilotStatus, is_pilot
from serverlib.rules.capability.topology import topology_error

MAX_INCARNATION = 128
MAX_DEVICES = 1_024
MAX_SLOTS = 1 << 20
MAX_DEVICE_KINDS = 32
"""Each kind of device is a node class in the region's summary."""
MAX_MEMORY = 1 << 46
"""In bytes. The sum over the 100,000 nodes that a region may have fits into 63 bits."""
MAX_CAPABILITY_BYTES = 1 << 20
MAX_LOG_PIECES = 1_000
MAX_TAGS = 256
MAX_TEXT = 256
"""Characters of a name or version. The region's summary repeats them, and has its own limits."""
MAX_STEP = 1 << 53
_HOST = re.compile(r"[A-Za-z0-9.:-]{0,253}")
_SHA256 = re.compile(r"[0-9a-f]{64}")
_REPORTED = frozenset(
    {RunState.STAGING, RunState.STARTING, RunState.RUNNING, RunState.STOPPING, RunState.ENDED}
)
_MAX_PROBLEM_TEXT = 1 << 18


def check_hello(hello: AgentHello, peer: Identity, jurisdiction: str) -> int:
    """Validate a hello against the certificate and the region. Return the protocol version."""
    if hello.node != peer.name:
        raise error(
            Reason.PERMISSION_DENIED,
            f"{peer} may not attach as node {hello.node[:60]!r}.",
            remedy="Set the node's id to the one in its certificate.",
        )
    if is_pilot(hello.node) != (hello.pilot is not None):
        message = f"The IDs of pilots, and of no other nodes, start with {PILOT_PREFIX}."
        raise error(Reason.CONFIG_INVALID, message, remedy="Join under another node ID.")
    if hello.pilot is not None:
        check_message(hello.pilot)
    for name in ("incarnation", "boot_id"):
        if not 1 <= len(getattr(hello, name)) <= MAX_INCARNATION:
            raise _protocol_error(f"hello.{name}: must have 1 to {MAX_INCARNATION} characters")
    for name in ("supervisor_incarnation", "machine"):
        if len(getattr(hello, name)) > MAX_INCARNATION:
            raise _protocol_error(f"hello.{name}: over {MAX_INCARNATION} characters")
    if _HOST.fullmatch(hello.address) is None:
        raise _protocol_error("hello.address: is not a host name or IP address")
    _check_site(hello.site, jurisdiction)
    _check_capability(hello)
    check_telemetry(hello, hello)
    for run in hello.runs:
        TaskName.parse(run.task, "hello.runs.task")
        _check_token(run.token)
    return negotiate(hello.node, hello.protocol_min, hello.protocol_max)


def _check_site(site: str, jurisdiction: str) -> None:
    """Check that a node's site is within the region's jurisdiction."""
    if not site:
        return
    problem = path_error(site)
    if problem:
        raise _protocol_error(f"hello.site: {problem}")
    if not covers(jurisdiction, site):
        raise error(
            Reason.RESIDENCY_VIOLATION,
            f"hello.site: {site} is not within this region's jurisdiction, {jurisdiction}.",
            remedy="Join the other site as a separate region.",
        )


def _check_capability(hello: AgentHello) -> None:
    capability = hello.capability
    _check_sizes(capability)
    indices = [device.index for device in capability.devices]
    if len(indices) > MAX_DEVICES or len(set(indices)) != len(indices):
        raise _protocol_error("hello.capability.devices: too many devices, or a duplicate index")
    _check_texts(hello)
    for name, value in capability.sandbox_tags.items():
        if name in SANDBOX_TAGS and (problem := requirement_error(f"{name}=={value[:40]}")):
            raise _protocol_error(f"hello.capability.sandbox_tags: {problem}")
    if sum(len(part) + len(text) for part, text in capability.problems.items()) > _MAX_PROBLEM_TEXT:
        raise _protocol_error(f"hello.capability.problems: over {_MAX_PROBLEM_TEXT} characters")
    measured = [each.is_plausible and each.source == "measured" for each in capability.performance]
    if len(measured) > len(indices) + 1 or not all(measured):
        raise _protocol_error("hello.capability.performance: too many entries, or an absurd one")
    if problem := topology_error(capability):
        raise _protocol_error(f"hello.capability: {problem}")


def _check_sizes(capability: NodeCapability) -> None:
    devices = capability.devices
    for name, value, limit in (
        ("cpu_millis", capability.cpu, MAX_CPU),
        ("memory_bytes", capability.memory, MAX_MEMORY),
        # A network file system can report any size, so the pool caps this one instead.
        ("disk_bytes", min(capability.disk, MAX_BYTES), MAX_BYTES),
        ("slots", capability.slots, MAX_SLOTS),
        ("devices.memory_bytes", max((each.memory for each in devices), default=0), MAX_MEMORY),
        ("the number of device kinds", len(set(map(device_kind, devices))), MAX_DEVICE_KINDS),
        ("its size in bytes", len(msgpack.encode(capability)), MAX_CAPABILITY_BYTES),
    ):
        if not 0 <= value <= limit:
            raise PeerError(
                Reason.INVALID_FIELD,
                f"hello.capability: {name} is {value}, but must be between 0 and {limit}.",
                remedy="Correct [capacity] in the agent's configuration, or its device plugin.",
            )


def _check_texts(hello: AgentHello) -> None:
    capability = hello.capability
    texts = [hello.software, capability.architecture, capability.isolation, capability.deployment]
    texts += astuple(capability.location)
    for device in capability.devices:
        texts += (device.uuid, device.vendor, device.model, device.architecture, device.link)
        texts.append(device.parent)
    for field in ("software", "sandbox_tags"):
        tags = getattr(capability, field)
        if len(tags) > MAX_TAGS:
            raise _protocol_error(f"hello.capability.{field}: over {MAX_TAGS} entries")
        texts += (*tags, *tags.values())
    if not are_features_valid(capability.features):
        raise _protocol_error("hello.capability.features: too many entries, or an invalid one")
    longest = max(texts, key=len)
    if len(longest) > MAX_TEXT:
        raise _protocol_error(f"hello: {longest[:60]!r}... has over {MAX_TEXT} characters")


def check_telemetry(message: FromAgent, hello: AgentHello) -> None:
    """Raise INVALID_FIELD if a message has a reading that is NaN, absurd or of no known device."""
    if isinstance(message, Heartbeat | AgentHello) and message.telemetry is not None:
        indices = {device.index for device in hello.capability.devices}
        if problem := telemetry_error(message.telemetry, indices):
            raise _protocol_error(f"telemetry.{problem}")


def check_message(message: FromAgent) -> None:
    """Raise INVALID_FIELD if a message violates the protocol."""
    match message:
        case AgentRunUpdate():
            _check_update(message)
        case UsageSample():
            TaskName.parse(message.task, "usage_sample.task")
            _check_token(message.token)
            problem = sample_error(message)
            if problem:
                raise _protocol_error(f"usage_sample.{problem}")
        case CheckpointOffer():
            _check_offer(message)
        case Heartbeat() if not is_valid_summary(message.cached):
            raise _protocol_error("heartbeat.cached: too many keys, or an invalid key or size")
        case DeviceReport():
            _check_report(message)
        case PilotStatus():
            times = (message.remaining_ms, message.notice_ms)
            if len(message.leaving) > MAX_ERROR_TEXT or not all(0 <= t < 1 << 40 for t in times):
                raise _protocol_error("pilot: a time is out of range, or the reason is too long")
        case AgentHello():
            raise _protocol_error("a second hello")
        case _:
            pass


def _check_update(update: AgentRunUpdate) -> None:
    TaskName.parse(update.task, "run_update.task")
    _check_token(update.token)
    if update.state not in _REPORTED:
        raise _protocol_error(f"run_update.state: only the region may set {update.state.value}")
    instants = (update.started_ms, update.ended_ms, update.boot_ms, update.resumed_step)
    if not all(0 <= value < MAX_INSTANT_MS for value in instants):
        raise _protocol_error("run_update: a timestamp or step is out of range")
    if update.image_digest and not DIGEST.fullmatch(update.image_digest):
        raise _protocol_error("run_update.image_digest: must be sha256:DIGEST")
    if update.diagnosis is not None and not update.diagnosis.is_valid:
        raise _protocol_error("run_update.diagnosis: a text is too long or a number out of range")
    kinds = {condition.kind for condition in update.conditions}
    if len(kinds) < len(update.conditions) or not kinds <= NODE_KINDS:
        raise _protocol_error("run_update.conditions: a kind is repeated, or is not a node's")
    # Outputs and logs go to the federation in one message, which has a size limit.
    if problem := listing_error(update.outputs, ranks=1):
        raise _protocol_error(f"run_update.outputs: {problem}")
    if len(update.unmatched_outputs) > MAX_OUTPUTS:
        raise _protocol_error(f"run_update.unmatched_outputs: has over {MAX_OUTPUTS} entries")
    streams = {piece.path for piece in update.logs}
    if len(update.logs) > MAX_LOG_PIECES or not streams <= {"stdout", "stderr"}:
        raise _protocol_error(
            f"run_update.logs: over {MAX_LOG_PIECES} segments, or a stream other than stdout and "
            "stderr"
        )
    for file in update.logs:
        if not _SHA256.fullmatch(file.sha256) or file.size < 0 or file.start < 0:
            raise _protocol_error(f"run_update: {file.path!r} has no digest, or a negative size")


def _check_report(report: DeviceReport) -> None:
    texts = [text for e in report.errors for text in (e.id, e.device, e.code, e.message)]
    is_long = any(len(text) > MAX_ERROR_TEXT for text in texts)
    if is_long or max(len(report.errors), len(report.passed)) > 2 * MAX_DEVICES:
        raise _protocol_error("device_report: too many entries, or a text that is too long")


def _check_offer(offer: CheckpointOffer) -> None:
    TaskName.parse(offer.task, "checkpoint_offer.task")
    _check_token(offer.token)
    if _SHA256.fullmatch(offer.manifest) is None:
        raise _protocol_error("checkpoint_offer.manifest: is not a SHA-256 digest")
    numbers = (
        offer.size,
        offer.written_boot_ms,
        offer.going_back_ms,
        offer.old_saves_bytes,
        offer.final_save_ms,
    )
    if not 0 <= offer.step < MAX_STEP or not all(0 <= each <= MAX_BYTES for each in numbers):
        raise _protocol_error("checkpoint_offer: a number is out of range")


def _check_token(token: Token) -> None:
    if token.epoch.generation < 1 or token.epoch.n < 1 or token.sub < 1:
        raise _protocol_error(f"token: {token} was never issued to a node")


def _protocol_error(what: str) -> IntertieError:
    return PeerError(Reason.INVALID_FIELD, f"{what}.", remedy="Update the agent's software.")
