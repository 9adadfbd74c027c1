"""Name the limits that a task's checkpoints will meet, before it runs (docs/tasks/checkpoints.md).

These are warnings, because `checkpoint.size` is the user's estimate. Only a lack of space for the
snapshots excludes a region (`filters.py`).
"""

import math
from collections.abc import Iterator, Mapping

from federation.domain.membership.fleet import FleetMember
from federation.domain.routing.move_time import UNMEASURED_NODE_BYTES_PER_S, upload_time
from intertie.model.sharing import uploading_nodes
from intertie.model.spec import CheckpointSpec, TaskSpec
from intertie.model.texts import abbreviated
from intertie.model.units import format_millis, format_size
from intertie.model.validate.defaults import MAX_NOTICE_MS
from intertie.model.validate.requests import max_written_bytes
from intertie.model.variants import max_nodes, variant_specs, with_variant
from serverlib.model.federation_session import Offer

_LARGE_DISK_BYTES = 512 << 30


def checkpoint_warnings(spec: TaskSpec) -> tuple[str, ...]:
    """Return the warnings that apply in every region."""
    return tuple(dict.fromkeys(text for each in variant_specs(spec) for text in _warnings(each)))


def _warnings(spec: TaskSpec) -> tuple[str, ...]:
    checkpoint = spec.checkpoint
    nodes = max_nodes(spec)
    disk = spec.resources.filled().disk
    if checkpoint is None:
        return ()
    warnings = []
    writers = uploading_nodes(spec.gang)
    rank_bytes = checkpoint.size // writers
    who = "each node" if writers == nodes else "rank 0, which has the shared directory,"
    if 2 * rank_bytes > disk:
        warnings.append(
            f"resources.disk: {who} saves {format_size(rank_bytes)}, and needs twice that "
            f"while it replaces a checkpoint, but has {format_size(disk)}"
        )
    if checkpoint.write_time > MAX_NOTICE_MS:
        warnings.append(
            f"checkpoint.write_time: an evicted run gets at most {format_millis(MAX_NOTICE_MS)} "
            "to save, so it gets back only its last periodic snapshot"
        )
    return tuple(warnings)


def region_warnings(
    spec: TaskSpec, offers: Mapping[str, Offer], members: Mapping[str, FleetMember]
) -> tuple[str, ...]:
    """Return the warnings about the regions that made these offers. Equal ones are combined."""
    checkpoint = spec.checkpoint or CheckpointSpec()
    if spec.checkpoint is None and max_nodes(spec) == 1:  # A large gang usually saves anyway.
        return ()
    if not checkpoint.size and max_written_bytes(spec) >= _LARGE_DISK_BYTES:
        return ("checkpoint.size: set it to check the regions' limits on storage and notice time",)
    regions: dict[str, list[str]] = {}
    for region, offer in sorted(offers.items()):
        if region in members and (offer.variant >= 0 or not offer.refusal):
            nodes = uploading_nodes(with_variant(spec, offer.variant).gang)
            for warning in _exceeded(checkpoint, nodes, offer, members[region]):
                regions.setdefault(warning, []).append(region)
    return tuple(f"in {abbreviated(names)}: {warning}" for warning, names in regions.items())


def _exceeded(
    checkpoint: CheckpointSpec, nodes: int, offer: Offer, member: FleetMember
) -> Iterator[str]:
    # How fast a program writes depends on the program, so the rates of others do not apply.
    write_ms = 1000 * math.ceil(checkpoint.size / nodes / UNMEASURED_NODE_BYTES_PER_S)
    takes = f"at least {format_millis(write_ms)}"
    if not checkpoint.write_time and 0 < offer.notice_ms < write_ms:
        yield (
            f"an evicted run gets {format_millis(offer.notice_ms)} to save, which takes {takes}; "
            "set checkpoint.write_time"
        )
    task_ms = offer.pilot_grace_ms * 2 // 3
    upload_ms = offer.pilot_grace_ms - task_ms
    transfer_ms = write_ms if checkpoint.uri else upload_time(checkpoint.size, nodes, member).ms
    is_too_slow = checkpoint.write_time > task_ms or transfer_ms > upload_ms
    if offer.pilot_grace_ms > 0 and is_too_slow:
        yield (
            f"a pilot that ends leaves {format_millis(task_ms)} to save and "
            f"{format_millis(upload_ms)} for the last upload (its provider's `grace`), which is "
            "too short; a run on a pilot loses the work since its last periodic snapshot"
        )
