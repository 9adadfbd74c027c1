"""Validate messages from regions before they reach the core.

The core asserts its invariants, so invalid input must be rejected here. An invalid message ends the
session with an error. A region's identity comes only from its certificate.
"""

import re
from collections.abc import Iterable

import msgspec

from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.grant import SignedGrant, verify_grant
from intertie.billing.metering.log.note import ED25519_NOTE, NoteKey
from intertie.billing.metering.log.rotation import MAX_ROTATIONS
from intertie.errors import IntertieError, PeerError, Reason, error, invalid
from intertie.identity.identity import Identity
from intertie.model.checkpoint_rates import MAX_RATE_SOURCES
from intertie.model.features import are_features_valid
from intertie.model.gateway import Gateway
from intertie.model.images import DIGEST
from intertie.model.jurisdiction import Jurisdiction
from intertie.model.move_cost import RunInterruption
from intertie.model.names import REGION, TaskName
from intertie.model.pins import MAX_ENCODED_PINS_CHARS
from intertie.model.pool import WHOLE, NodeClass, Summary
from intertie.model.position import parse_position
from intertie.model.run_update import RunUpdate
from intertie.model.runtimes import runtime_requirement
from intertie.model.service_routes import ServiceTraffic
from intertie.model.states import RunState
from intertie.model.task import CheckpointRef
from intertie.model.token import Token
from intertie.model.validate.limits import MAX_GANG
from intertie.rules.latency.stats import MAX_RTT_US
from intertie.rules.residency.cache_keys import is_valid_summary
from intertie.transport.versions import negotiate
from serverlib.blobs.root import is_digest
from serverlib.model.copies import CopyStatus
from serverlib.model.federation_session import (
    AssignAck,
    BandwidthReport,
    DataDeleted,
    FromRegion,
    GrantRequest,
    Offer,
    PreparationEnded,
    PreparationRequest,
    RegionHello,
    ResyncPage,
    ResyncRun,
    RttReport,
    RunInventory,
)
from serverlib.model.service_routes import ServiceLoad, ServiceLoadReport

MAX_INCARNATION = 64
MAX_SOFTWARE = 200
MAX_TRUST_PEM = 16_384
MAX_CLASSES = 1_000
MAX_BLOCK = 1_024
"""Maximum devices per block. The router keeps a column for every block size that it has seen."""
MAX_ID = 200
MAX_LENDING_NAMES = 1_000
MAX_SUMMARY_BYTES = 2 << 20
"""A page of regions has up to 1 MiB before its last summary, and gRPC accepts 4 MiB by default."""
MAX_CLASS_TEXT = 1_024
"""Characters of a name or value in a summary. Plans and the waits of all tasks quote them."""
MAX_RESYNC_RUNS = 200
"""As many as a region puts on a page. Each has a signature, and all are verified in one step."""
MAX_ROUND_TRIPS = 1_000
MAX_COUNT = 1_000_000
MAX_BANDWIDTH = 10**12
"""In bytes per second (8 Tbit/s)."""

_TIME_FIELDS = (
    "started_ms",
    "ended_ms",
    "run_ms",
    "useful_ms",
    "lost_ms",
    "reclaimed_ms",
    "staging_ms",
    "billed_staging_ms",
)
_MAX_TIME_MS = 253_402_300_799_000
"""The end of the year 9999, the limit of a protobuf Timestamp."""
_ADDRESS = re.compile(r"([A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):([0-9]{1,5})")


def origin_of(trust_domain: str, region: str) -> str:
    """Return the origin (name) of a region's metering log."""
    return f"{trust_domain}/region/{region}/metering"


def check_hello(hello: RegionHello, peer: Identity, trust_domain: str) -> int:
    """Validate a hello against the caller's certificate, and return the protocol version to use.

    Raises:
        IntertieError: PERMISSION_DENIED, INVALID_FIELD or VERSION_UNSUPPORTED.
    """
    if hello.region != peer.region:
        raise error(
            Reason.PERMISSION_DENIED,
            f"{peer} may not attach as region {hello.region[:60]}.",
            remedy="Set the region's id to the one in its certificate.",
        )
    if not 1 <= len(hello.incarnation) <= MAX_INCARNATION:
        raise invalid("hello.incarnation", f"must have 1 to {MAX_INCARNATION} characters")
    if len(hello.software) > MAX_SOFTWARE:
        raise invalid("hello.software", f"has more than {MAX_SOFTWARE} characters")
    if not are_features_valid(hello.features):
        raise invalid("hello.features", "has too many entries, or an invalid one")
    Jurisdiction.parse(hello.jurisdiction, "hello.jurisdiction")
    if hello.beacon and not _is_address(hello.beacon):
        raise invalid("hello.beacon", f"{hello.beacon[:80]!r} is not host:port")
    if hello.gateway is not None:
        _check_gateway(hello.gateway)
    if hello.coordinates and parse_position(hello.coordinates) is None:
        problem = f"{hello.coordinates[:60]!r} is not latitude,longitude"
        raise invalid("hello.coordinates", problem)
    if len(hello.log_key_rotations) > MAX_ROTATIONS:
        raise invalid("hello.log_key_rotations", f"has more than {MAX_ROTATIONS} entries")
    if hello.log_vkey:
        _check_log_key(hello.log_vkey, origin_of(trust_domain, hello.region))
    return negotiate(hello.region, hello.protocol_min, hello.protocol_max)


def _check_gateway(gateway: Gateway) -> None:
    if not _is_address(gateway.address):
        raise invalid("hello.gateway.address", f"{gateway.address[:80]!r} is not host:port")
    if gateway.service_address and not _is_address(gateway.service_address):
        raise invalid("hello.gateway.service_address", "is not host:port")
    if not 0 < len(gateway.trust_pem) <= MAX_TRUST_PEM:
        raise invalid("hello.gateway.trust_pem", f"must have 1 to {MAX_TRUST_PEM} characters")


def _check_log_key(vkey: str, origin: str) -> None:
    key = NoteKey.parse(vkey)
    if key.name != origin or key.kind != ED25519_NOTE:
        raise invalid("hello.log_vkey", f"must be an Ed25519 note key named {origin}")


def check_message(message: FromRegion, hello: RegionHello) -> None:  # noqa: C901 - one case per type
    """Raise INVALID_FIELD if a message violates the protocol or contradicts the hello."""
    match message:
        case RunUpdate():
            _check_update(message)
        case ResyncPage() if len(message.runs) > MAX_RESYNC_RUNS:
            raise _protocol_error(f"resync_page.runs: at most {MAX_RESYNC_RUNS}")
        case ResyncPage():
            for run in message.runs:
                _check_update(run.update)
        case AssignAck() | GrantRequest():
            kind = "assign_ack" if isinstance(message, AssignAck) else "grant_request"
            _check_task(message.task, f"{kind}.task")
        case PreparationRequest() | PreparationEnded():
            _check_task(message.task, "preparation.task")
            if isinstance(message, PreparationRequest) and message.snapshot is not None:
                _check_checkpoint(message.snapshot)
        case RunInventory():
            for entry in message.entries:
                _check_task(entry.task, "run_inventory.entries.task")
                _check_token(entry.token)
        case Summary():
            _check_location(message, hello)
            _check_summary_size(message)
            _check_summary(message)
        case Offer():
            _check_offer(message)
        case RttReport():
            _check_report(message)
        case BandwidthReport():
            _check_bandwidth(message)
        case ServiceLoadReport():
            for load in message.services:
                _check_load(load)
        case DataDeleted() if len(message.id) > MAX_ID or not message.id.isprintable():
            raise _protocol_error("an invalid data_deleted.id")
        case CopyStatus() if not 0 <= message.copied_bytes < 1 << 60:
            raise _protocol_error("copy_status.copied_bytes: out of range")
        case CopyStatus() if len(message.error + message.message + message.proof) > MAX_CLASS_TEXT:
            raise _protocol_error(f"copy_status.message: has over {MAX_CLASS_TEXT} characters")
        case RegionHello():
            raise _protocol_error("a second hello")
        case _:
            pass


def is_granted(run: ResyncRun, region: str, keys: Iterable[StatementKey]) -> bool:
    """Return whether a run has a grant that this federation signed for this run and region."""
    signed = SignedGrant(run.grant, run.grant_index, run.proof, run.envelope)
    try:
        grant = verify_grant(signed, keys)
    except IntertieError:
        return False
    granted = (str(TaskName(grant.project, grant.task)), grant.epoch, grant.region)
    return granted == (run.update.task, str(run.update.token.epoch), region)


def _check_failures(update: RunUpdate) -> None:
    if not all(runtime_requirement(each.runtime) for each in update.failures if each.runtime):
        raise _protocol_error("run_update.failures: unknown runtime")
    if not all(failure.diagnosis.is_valid for failure in update.failures if failure.diagnosis):
        raise _protocol_error("run_update.failures: a diagnosis is too long or out of range")


def _check_update(update: RunUpdate) -> None:
    _check_task(update.task, "run_update.task")
    _check_token(update.token)
    # These are stored in the task. A value that the API cannot encode would fail every listing.
    for field in _TIME_FIELDS:
        if not 0 <= getattr(update, field) <= _MAX_TIME_MS:
            raise _protocol_error(f"run_update.{field}: must be between 0 and {_MAX_TIME_MS}")
    for ref in filter(None, (update.checkpoint, update.last_disk)):
        _check_checkpoint(ref)
    if update.last_disk is not None and update.last_disk.token.epoch != update.token.epoch:
        raise _protocol_error("run_update.last_disk: its token is not of this run")
    _check_interruption(update.interruption or RunInterruption())
    if update.image_digest and not DIGEST.fullmatch(update.image_digest):
        raise _protocol_error("run_update.image_digest: must be sha256:DIGEST")
    if len(update.pins) > MAX_ENCODED_PINS_CHARS:
        raise _protocol_error(f"run_update.pins: has over {MAX_ENCODED_PINS_CHARS} characters")
    _check_failures(update)
    if len(update.nodes) > MAX_GANG:
        raise _protocol_error(f"run_update.nodes: at most {MAX_GANG}")
    if len(update.placement_reasons) > MAX_GANG:
        raise _protocol_error(f"run_update.placement_reasons: at most {MAX_GANG}")
    if update.state is RunState.ASSIGNED:
        raise _protocol_error("run_update.state: only the federation may set ASSIGNED")
    if update.checkpoint is not None and update.checkpoint.token > update.token:
        raise _protocol_error("run_update.checkpoint: its token is newer than the run's token")
    if (update.state is RunState.ENDED) != (update.outcome is not None):
        raise _protocol_error("run_update.outcome: must be set if and only if the state is ENDED")


def _check_interruption(interruption: RunInterruption) -> None:
    if not all(0 <= ms <= _MAX_TIME_MS for ms in (interruption.at_ms, interruption.unsaved_ms)):
        raise _protocol_error("run_update.interruption: a time is out of range")


def _check_checkpoint(checkpoint: CheckpointRef) -> None:
    """The next region of the task receives this checkpoint and trusts its form."""
    if not 0 <= checkpoint.going_back_ms <= _MAX_TIME_MS:
        raise _protocol_error("run_update.checkpoint: going_back_ms is out of range")
    if not 0 <= checkpoint.write_ms <= _MAX_TIME_MS:
        raise _protocol_error("run_update.checkpoint: write_ms is out of range")
    for snapshot in checkpoint.snapshots:
        if min(snapshot.step, snapshot.size) < 0:
            raise _protocol_error("run_update.checkpoint: step and size must not be negative")
        manifests = snapshot.manifests
        if not 1 <= len(manifests) <= MAX_GANG or not all(map(is_digest, manifests)):
            raise _protocol_error("run_update.checkpoint: needs one SHA-256 digest for each rank")


def _check_location(summary: Summary, hello: RegionHello) -> None:
    for field in ("region", "jurisdiction"):
        actual, expected = getattr(summary, field), getattr(hello, field)
        if actual != expected:
            raise _protocol_error(
                f"summary.{field}: {actual[:60]} differs from {expected} in the hello"
            )


def _unavailable_classes(summary: Summary) -> list[NodeClass]:
    return [each for group in summary.unavailable for each in group.classes]


def _check_summary_size(summary: Summary) -> None:
    unavailable = _unavailable_classes(summary)
    if max(len(summary.classes), len(summary.unavailable), len(unavailable)) > MAX_CLASSES:
        raise _protocol_error(f"summary.classes: at most {MAX_CLASSES}")
    if len(msgspec.msgpack.encode(summary)) > MAX_SUMMARY_BYTES:
        raise _protocol_error(f"summary: at most {MAX_SUMMARY_BYTES} bytes")
    texts = [summary.policy_sha256, summary.lending.network if summary.lending else ""]
    if (terms := summary.lending) is not None:
        for names in (
            terms.projects,
            terms.kinds,
            terms.data_classes,
            terms.models,
            terms.banned_users,
            terms.home_projects,
            tuple(limit.project for limit in terms.limits),
        ):
            if len(names) > MAX_LENDING_NAMES:
                raise _protocol_error(f"summary.lending: a list has over {MAX_LENDING_NAMES} names")
            texts += names
    for c in (*summary.classes, *unavailable):
        texts += (c.architecture, c.vendor, c.model, *c.declared, *c.features)
        texts += (*c.software, *c.software.values(), *c.tags, *c.tags.values())
        texts += (name for at in c.locations for name in msgspec.structs.astuple(at.location))
    if max(map(len, texts)) > MAX_CLASS_TEXT:
        raise _protocol_error(f"summary: a name or value has over {MAX_CLASS_TEXT} characters")


def _check_summary(summary: Summary) -> None:
    if not 0.0 <= summary.health <= 1.0:
        raise _protocol_error(f"summary.health: {summary.health} is not between 0 and 1")
    if min(summary.queued, summary.running, summary.revision) < 0:
        raise _protocol_error("summary: counts must not be negative")
    if not is_valid_summary(summary.cached):
        raise _protocol_error("summary.cached: too many keys, or an invalid key or size")
    sources = summary.checkpoint_rates.fetch if summary.checkpoint_rates else {}
    if len(sources) > MAX_RATE_SOURCES or any(len(source) > MAX_ID for source in sources):
        raise _protocol_error("summary.checkpoint_rates: too many sources, or a name is too long")
    terms = summary.lending
    if terms is not None:
        left = (terms.left_cpu, terms.left_memory, terms.left_devices, terms.left_share)
        limits = (min(each.cpu, each.memory, each.devices) for each in terms.limits)
        run_times = (terms.longest_run_ms, terms.longest_home_run_ms, terms.default_run_ms)
        if min(*left, *limits, *run_times, terms.closes_in_ms, terms.notice_ms) < 0:
            raise _protocol_error("summary.lending: numbers must not be negative")
    for c in (*summary.classes, *_unavailable_classes(summary)):
        numbers = (
            *(c.nodes, c.max_cpu, c.max_memory, c.max_disk, c.max_devices, c.device_memory),
            *(c.free_cpu, c.free_memory, c.free_disk, c.saturated, c.startable),
            *(c.partition, c.max_linked, c.link_bandwidth),
            *(c.cpu_per_device, c.memory_per_device, c.disk_per_device),
            *(number for item in c.free_shares.items() for number in item),
            *(at.nodes for at in c.locations),
            *c.free_blocks.keys(),
            *c.free_blocks.values(),
        )
        if min(numbers) < 0:
            raise _protocol_error("summary.classes: numbers must not be negative")
        if c.partition > WHOLE:
            raise _protocol_error("summary.classes: a partition is larger than its device")
        if max(c.free_blocks, default=0) > MAX_BLOCK:
            raise _protocol_error(f"summary.classes: a block has at most {MAX_BLOCK} devices")


def _is_address(text: str) -> bool:
    match = _ADDRESS.fullmatch(text)
    return match is not None and 0 < int(match[2]) < 65_536


def _check_report(report: RttReport) -> None:
    if len(report.round_trips) > MAX_ROUND_TRIPS:
        raise _protocol_error(f"rtt_report: at most {MAX_ROUND_TRIPS} round trips")
    regions = {trip.region for trip in report.round_trips}
    if len(regions) < len(report.round_trips):
        raise _protocol_error("rtt_report: a region is named twice")
    for trip in report.round_trips:
        if REGION.fullmatch(trip.region) is None:
            raise _protocol_error(f"rtt_report: {trip.region[:60]!r} is not a region id")
        if not 0 <= trip.p50_us <= trip.p95_us <= MAX_RTT_US:
            raise _protocol_error(
                f"rtt_report: p50 {trip.p50_us} us and p95 {trip.p95_us} us are not plausible"
            )
        if not 0 <= trip.min_us <= trip.p50_us:
            raise _protocol_error(f"rtt_report: the minimum {trip.min_us} us is not plausible")
        if not (0 < trip.samples <= MAX_COUNT and 0 <= trip.lost <= MAX_COUNT and trip.age_ms >= 0):
            raise _protocol_error("rtt_report: a count or an age is out of range")


def _check_offer(offer: Offer) -> None:
    if len(offer.id) > MAX_ID:  # An unknown offer is released, which sends its ID back.
        raise _protocol_error(f"offer.id: at most {MAX_ID} characters")
    if min(offer.units, offer.units_now, offer.expected_wait_ms, offer.hold_ms) < 0:
        raise _protocol_error("offer: units and times must not be negative")
    if offer.expected_wait_ms > _MAX_TIME_MS:  # Plans and decisions could not encode it.
        raise _protocol_error(f"offer.expected_wait_ms: must be at most {_MAX_TIME_MS}")
    if min(offer.position, offer.preempts) < 0:
        raise _protocol_error("offer: position and preempts must not be negative")


def _check_load(load: ServiceLoad) -> None:
    traffic = load.traffic or ServiceTraffic()
    numbers = [load.in_flight, load.queued, load.spilled, *traffic.spills.values()]
    numbers += [load.websockets, load.queued_websockets]
    numbers += [traffic.requests, traffic.errors, traffic.p50_ms, traffic.p95_ms]
    for used in load.usage:
        numbers += [used.requests, used.uncounted, used.prompt_tokens, used.completion_tokens]
    if len(load.usage) > 256 or any(len(used.key_sha256) > 64 for used in load.usage):
        raise _protocol_error("service_load_report: usage has too many or too long keys")
    if min(numbers) < 0 or len(load.ready) > 1_024 or sum(map(len, traffic.spills)) > 4_096:
        raise _protocol_error("service_load_report: a count is out of range")


def _check_bandwidth(report: BandwidthReport) -> None:
    if not 0 < report.bytes_per_s <= MAX_BANDWIDTH:
        raise _protocol_error(
            f"bandwidth_report: {report.bytes_per_s} bytes per second is out of range"
        )
    if report.transfers < 1 or report.age_ms < 0:
        raise _protocol_error("bandwidth_report: counts and ages must not be negative")


def _check_token(token: Token) -> None:
    if token.epoch.generation < 1 or token.epoch.n < 1 or token.sub < 0:
        raise _protocol_error(f"token: {token} was never issued")


def _protocol_error(what: str) -> IntertieError:
    return PeerError(Reason.INVALID_FIELD, what, remedy="Update the region's software.")


def _check_task(text: str, field: str) -> None:
    TaskName.parse(text, field).check_unqualified(field)
