"""Rehearse a change, record the decision, and then apply or refuse the change."""

import asyncio
import sys
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import msgspec

from intertie.base.codec import encode
from intertie.base.interfaces import Clock
from intertie.base.logs import logger
from intertie.errors import Reason, error, invalid
from intertie.model.changes import GateOptions, Rehearsal
from intertie.model.units import format_millis
from intertie.rules.scheduling.rehearsal import Change, RehearsalReport, RehearsalRequest
from intertie.rules.scheduling.snapshot import TwinSnapshot
from intertie.wire.canonical import check_request_id, request_digest
from intertie.wire.changes import GATE
from serverlib.config import GateSection
from serverlib.gate.store import GateStore, RehearsalRecord, caller_scope
from serverlib.rpc.call import caller
from serverlib.runtime.runtime import request_id_reused
from serverlib.runtime.subprocesses import run_limited

COMMAND = (sys.executable, "-P", "-m", "twin", "rehearse")
"""`-P` keeps Python from importing modules from the server's working directory."""
FORCED_TIMEOUT_MS = 10_000
"""A forced change waits no longer for its report, so that a slow rehearsal cannot delay it."""
MAX_REASON = 500

_log = logger(__name__)


@dataclass(frozen=True, kw_only=True)
class Rules:
    """How one change is gated. Any `harms` in the result of `review` refuse the change."""

    is_mandatory: bool
    review: Callable[[RehearsalReport], RehearsalReport] = lambda report: report


class ChangeGate:
    """The gate of one server. `capture` returns a snapshot of what that server controls."""

    def __init__(
        self,
        store: GateStore,
        capture: Callable[[], Awaitable[TwinSnapshot]],
        config: GateSection,
        clock: Clock,
    ) -> None:
        self.store = store
        self._capture = capture
        self._config = config
        self._clock = clock
        self._running = asyncio.Lock()
        # One waiting rehearsal per scope, so that an operator cannot fill the queue.
        self._turns = defaultdict[str, asyncio.Lock](asyncio.Lock)

    async def run[T](
        self,
        request: Any,  # noqa: ANN401 - a message with `gate` and `request_id`
        change: Change,
        revision: str,
        apply: Callable[[str], Awaitable[T]],
        rules: Rules | None = None,
    ) -> T | None:
        """Return the result of `apply`, or None for a dry run. Raises REHEARSAL_REFUSED.

        Args:
            request: The validated request of the current call.
            change: What the request does, for the twin.
            revision: Identifies the present state of the setting.
            apply: Makes the change idempotently. It gets the revision that was rehearsed, or an
                empty string without a rehearsal, and must fail if the setting has changed since.
            rules: By default, `gate.mandatory` of this server and the twin's verdict.
        """
        options = GATE.from_pb(request.gate)
        rules = rules or Rules(is_mandatory=self._config.mandatory)
        if options == GateOptions() and not rules.is_mandatory:
            return await apply("")
        check_request_id(request.request_id)
        reason = options.force_reason
        if reason.isspace() or not reason.isprintable() or len(reason) > MAX_REASON:
            raise invalid("gate.force_reason", f"must be one line of 1 to {MAX_REASON} characters")
        name = f"rehearsals/{request.request_id}"
        digest = request_digest(request)
        if (record := await self.store.record(name)) is None:  # A retry gets the same decision.
            problem, report = await self._rehearse(change, rules, is_forced=bool(reason))
            rehearsal = Rehearsal(
                name=name,
                action=request.DESCRIPTOR.name.removesuffix("Request"),
                creator=str(caller()),
                created_ms=self._clock.now().utc_ms,
                decision=_decision(problem, is_forced=bool(reason)),
                problem=problem,
                gate=options,
            )
            record = RehearsalRecord(rehearsal=rehearsal, digest=digest, revision=revision)
            await self.store.save(record, report)
        if record.digest != digest:
            raise request_id_reused(request.request_id)
        if record.rehearsal.decision == "REFUSED":
            message = f"The change was refused. {record.rehearsal.problem}"
            remedy = "To apply it anyway, repeat it with --force REASON (gate.force_reason)."
            raise error(Reason.REHEARSAL_REFUSED, message, remedy=remedy, metadata={"name": name})
        return None if options.dry_run else await apply(record.revision)

    async def _rehearse(
        self, change: Change, rules: Rules, *, is_forced: bool
    ) -> tuple[str, bytes]:
        """Return why to refuse a change, and the JSON of the report. Both may be empty."""
        timeout_ms = self._config.timeout
        if is_forced:
            timeout_ms = min(timeout_ms, FORCED_TIMEOUT_MS)
        try:
            async with (
                asyncio.timeout(timeout_ms / 1000 if is_forced else None),
                self._turns[caller_scope()],
                self._running,
                asyncio.timeout(timeout_ms / 1000),  # The rehearsals of others do not use it up.
            ):
                snapshot = await self._capture()
                request = RehearsalRequest(snapshot=snapshot, change=change)
                report = rules.review(await _simulate(request, self._config))
        except TimeoutError:
            return f"The rehearsal took over {format_millis(timeout_ms)} (see gate.timeout).", b""
        except Exception as exc:  # noqa: BLE001 - no failure may keep a forced change from being applied
            _log.error("a rehearsal failed", error=repr(exc))
            return "The rehearsal failed. The server's log has the cause.", b""
        return " ".join(report.harms), encode(report)


async def _simulate(request: RehearsalRequest, limits: GateSection) -> RehearsalReport:
    """Rehearse in another process, which cannot delay or crash the server. Raises OSError."""
    data = msgspec.json.encode(request)
    cpu_s = limits.timeout // 1000 + 10
    output = await run_limited(COMMAND, data, cpu_s=cpu_s, memory=limits.max_memory)
    return msgspec.json.decode(output, type=RehearsalReport)


def _decision(problem: str, *, is_forced: bool) -> str:
    if not problem:
        return "PASSED"
    return "FORCED" if is_forced else "REFUSED"
