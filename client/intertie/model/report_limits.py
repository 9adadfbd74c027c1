"""Limits on what a region reports about a run. The federation stores it in the task.

A region resends the end of a run until the federation accepts it, so an oversized update is
shortened and not refused. Regions do that before they send, and the federation does it again.
"""

import re
from collections.abc import Mapping, Sequence

from intertie.base.values import changed
from intertie.model.failure import Failure
from intertie.model.run_conditions import ConditionKind, RunCondition, StagingProgress
from intertie.model.run_update import RunUpdate
from intertie.model.states import FailureClass, Outcome
from intertie.model.task import OutputTree, StoredFile
from intertie.model.texts import shortened
from intertie.model.validate.limits import MAX_BYTES, MAX_GANG

MAX_MESSAGE_BYTES = 16_384
MAX_DETAIL_BYTES = 2_048
"""The limit of other sentences, such as the reason for a wait or a refusal."""
MAX_NAME_BYTES = 128
"""The limit of names and codes, such as a node or a signature."""
MAX_FAILURES = 32
"""A run keeps its newest failures."""
MAX_EXCLUDED = 256
"""More than the nodes of all placements of the largest gang."""
MAX_CONDITIONS_PER_KIND = 8
"""A limit for each kind, so that a large gang cannot hide one kind behind another."""
MAX_FETCH_RATES = 8
"""A few downloads of each run are enough to learn from."""
MAX_LOG_SEGMENTS = 16
"""Each of the two streams has a head and a tail."""
MAX_LOG_BYTES = 1 << 30
"""The most that a node may keep of one log stream."""

_MAX_ENTRY_BYTES = 8_192
_MAX_LIST_BYTES = 32_768
"""The entries of a list of texts share this size."""


def listing_error(trees: Sequence[OutputTree], ranks: int = MAX_GANG) -> str:
    """Return why no agents would report these trees as the outputs of one run, or ""."""
    if len({(tree.rank, tree.is_saved) for tree in trees}) < len(trees):
        return "a rank has two trees of one kind"
    for tree in trees:
        if not (0 <= tree.rank < ranks and 0 <= tree.size <= MAX_BYTES):
            return "a rank or size is out of range"
        if not re.fullmatch("[0-9a-f]{64}", tree.sha256):
            return "a tree has no digest"
    return ""


def within_limits(update: RunUpdate) -> RunUpdate:
    """Shorten the texts and lists of an update. A run whose outputs cannot be kept has failed."""
    if problem := listing_error(update.outputs):
        message = f"its list of outputs is invalid: {problem}; {update.message}".removesuffix("; ")
        update = changed(update, outputs=(), message=message)
        if update.outcome is Outcome.SUCCEEDED:
            update = changed(update, outcome=Outcome.FAILED, failure_class=FailureClass.ENVIRONMENT)
    failures = update.failures[-MAX_FAILURES:]
    wait, attestation = update.wait, update.attestation
    if wait is not None:
        wait = changed(wait, detail=_detail(wait.detail), next=_detail(wait.next))
    if attestation is not None:
        by, reason = _detail(attestation.by), _detail(attestation.reason)
        attestation = changed(attestation, by=by, reason=reason)
    return changed(
        update,
        node=_name(update.node),
        device_model=_name(update.device_model),
        fetch_rates=bounded_fetch_rates(update.fetch_rates),
        record=None,
        message=shortened(update.message, MAX_MESSAGE_BYTES),
        save_warning=_detail(update.save_warning),
        conditions=bounded_conditions(update.conditions),
        progress=bounded_progress(update.progress),
        logs=tuple(
            StoredFile(path=_name(f.path), sha256=_name(f.sha256), size=f.size, start=f.start)
            for f in update.logs[:MAX_LOG_SEGMENTS]
        ),
        excluded=tuple(map(_name, update.excluded[:MAX_EXCLUDED])),
        failures=tuple(_failure(each, _bytes_per_entry(failures)) for each in failures),
        attestation=attestation,
        wait=wait,
        nodes=tuple(map(_name, update.nodes)),
        placement_reasons=tuple(
            shortened(each, _bytes_per_entry(update.placement_reasons))
            for each in update.placement_reasons
        ),
    )


def bounded_fetch_rates(rates: Mapping[str, int]) -> dict[str, int]:
    """Return a limited number of download rates, with short names."""
    return {_name(name): rate for name, rate in sorted(rates.items())[:MAX_FETCH_RATES]}


def bounded_conditions(conditions: Sequence[RunCondition]) -> tuple[RunCondition, ...]:
    """Return the first conditions of each kind, most urgent kind first, with shortened details."""
    kept: list[RunCondition] = []
    for kind in ConditionKind if conditions else ():
        same = [each for each in conditions if each.kind is kind][:MAX_CONDITIONS_PER_KIND]
        for each in same:
            detail = shortened(each.detail, MAX_DETAIL_BYTES // len(same))
            kept.append(changed(each, detail=detail, since_ms=max(0, each.since_ms)))
    return tuple(kept)


def bounded_progress(progress: StagingProgress | None) -> StagingProgress | None:
    """Return a progress with short texts, and with numbers from which a bar can be drawn."""
    if progress is None:
        return None
    total_bytes = min(max(0, progress.total_bytes), MAX_BYTES)
    return changed(
        progress,
        field=_name(progress.field),
        done_bytes=min(max(0, progress.done_bytes), total_bytes or MAX_BYTES),
        total_bytes=total_bytes,
        bytes_per_s=min(max(0, progress.bytes_per_s), MAX_BYTES),
        detail=_detail(progress.detail),
    )


def _failure(failure: Failure, max_bytes: int) -> Failure:
    diagnosis = failure.diagnosis
    if diagnosis is not None:
        diagnosis = changed(
            diagnosis,
            summary=shortened(diagnosis.summary, max_bytes),
            evidence=shortened(diagnosis.evidence, max_bytes),
            action=shortened(diagnosis.action, max_bytes),
            device=_name(diagnosis.device),
        )
    return changed(
        failure,
        node=_name(failure.node),
        region=_name(failure.region),
        signature=_name(failure.signature),
        message=shortened(failure.message, max_bytes),
        diagnosis=diagnosis,
    )


def _bytes_per_entry(entries: Sequence[object]) -> int:
    return min(_MAX_ENTRY_BYTES, _MAX_LIST_BYTES // len(entries))


def _name(text: str) -> str:
    return shortened(text, MAX_NAME_BYTES)


def _detail(text: str) -> str:
    return shortened(text, MAX_DETAIL_BYTES)
