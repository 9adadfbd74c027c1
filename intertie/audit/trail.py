"""Tells the audit log what callers do and what they are refused.

An act is durable in the log before it is done, so none can be missing there; what came of it
follows. Of what anybody may ask for (`Act.after`) only what succeeded is an act: it is in the log
before they are answered, and the same answer given again is no other act. Refused calls are counted
(`intertie.audit.refusals`) and written every few seconds. A log that cannot be written stops acts,
and never refusals or reads.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from intertie.audit.actions import ACTS, Act
from intertie.audit.entry import AuditEntry, Kind
from intertie.audit.log import AuditLog
from intertie.audit.refusals import Refusal, Refusals
from intertie.errors import IntertieError, Reason
from intertie.pki.spiffe import Role
from intertie.ports import Clock, StoreUnavailableError
from intertie.telemetry.logs import logger
from intertie.transport.call import Call
from intertie.values import changed

EVERY_S = 5.0
OK = "OK"
MOST_TEXT = 1_000
"""Characters that are kept of a reason or of details."""
MOST_LATER = 10_000
"""Entries that are kept for a log that cannot be written now."""
MOST_GRANTED = 1_000
"""Callers whose last answer is known again."""
_DENIED = frozenset({"PERMISSION_DENIED", "UNAUTHENTICATED"})

T = TypeVar("T")
_log = logger(__name__)


class Trail:
    """See the module's text.

    Args:
        log: where entries go.
        clock: for their time.
        passes_on: this process passes calls on to another one, which has the acts in its log.
    """

    def __init__(self, log: AuditLog, clock: Clock, *, passes_on: bool = False) -> None:
        self._log = log
        self._clock = clock
        self._passes_on = passes_on
        self._refusals = Refusals(clock.now().utc_ms)
        self._later: list[AuditEntry] = []
        self._granted: dict[tuple[str, str], str] = {}
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Begin to write what is refused."""
        assert self._task is None, "started once"
        self._task = asyncio.create_task(self._run(), name="audit trail")

    async def stop(self) -> None:
        """Write what is left; idempotent."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            await self._flush()
        await self._log.close()

    def act_of(self, call: Call) -> Act | None:
        """What is kept of a call, None if it is no act."""
        act = None if self._passes_on else ACTS.get(call.method)
        if act is None or call.identity.role is act.but_of:
            return None
        return None if getattr(call.request, "validate_only", False) else act

    async def record(self, call: Call, act: Act, do: Callable[[], Awaitable[T]]) -> T:
        """Do an act between its two entries."""
        entry = _entry(call, act, self._clock.now().utc_ms)
        if act.after:
            answer = await do()
            made = "" if entry.subject else _text(answer, act.subject)
            if not made or self._granted.get((entry.actor, entry.act)) != made:
                subject = entry.subject or made
                await self._log.append(changed(entry, subject=subject, outcome=OK))
                self._remember(entry, made)
            return answer
        number = await self._log.append(entry)
        outcome, subject = "", ""
        try:
            answer = await do()
            outcome, subject = OK, "" if entry.subject else _text(answer, act.subject)
        except Exception as problem:
            outcome = _reason(problem)
            raise
        else:
            return answer
        finally:  # also where the caller went away, and nobody knows what came of it
            self._later.append(
                AuditEntry(
                    kind=Kind.OUTCOME,
                    at_ms=self._clock.now().utc_ms,
                    of=number,
                    outcome=outcome,
                    subject=subject,
                )
            )

    def _remember(self, entry: AuditEntry, made: str) -> None:
        """Know the answer again, if the caller asks once more because it was lost."""
        self._granted.pop((entry.actor, entry.act), None)
        if len(self._granted) >= MOST_GRANTED:
            del self._granted[next(iter(self._granted))]
        self._granted[entry.actor, entry.act] = made

    def note(self, entry: AuditEntry) -> None:
        """Write an entry within seconds; whoever tells it does not wait."""
        self._later.append(entry)

    def refused(self, call: Call, problem: IntertieError, *, in_handler: bool) -> None:
        """Count a call that was refused, unless it is an act whose outcome says so."""
        if in_handler:
            act = self.act_of(call)
            if act is not None and not act.after:
                return
            is_anybody = act is not None or call.identity.role is Role.ANONYMOUS
            if not is_anybody and problem.entry.code not in _DENIED:
                return
        refusal = Refusal(str(call.identity), _via(call), _short(call.method), problem.reason.value)
        self._refusals.add(refusal, self._clock.now().utc_ms)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(EVERY_S)
            await self._flush()

    async def _flush(self) -> None:
        later, self._later = self._later, []
        entries = [*later, *self._refusals.take(self._clock.now().utc_ms)]
        if not entries:
            return
        written = await asyncio.gather(
            *(self._log.append(entry) for entry in entries), return_exceptions=True
        )
        faults = [fault for fault in written if isinstance(fault, BaseException)]
        if faults:
            _log.warning("audit entries not written yet", count=len(faults), fault=str(faults[0]))
            pairs = zip(entries, written, strict=True)
            unwritten = [entry for entry, was in pairs if isinstance(was, BaseException)]
            self._later[:0] = unwritten[:MOST_LATER]


def _entry(call: Call, act: Act, at_ms: int) -> AuditEntry:
    request = call.request
    return AuditEntry(
        kind=Kind.ACT,
        at_ms=at_ms,
        actor=str(call.identity),
        via=_via(call),
        act=_short(call.method),
        subject=_text(request, act.subject),
        reason=_text(request, act.reason),
        details=_details(request, act.details),
    )


def _reason(problem: Exception) -> str:
    if isinstance(problem, IntertieError):
        return problem.reason.value
    is_store = isinstance(problem, StoreUnavailableError)
    return (Reason.STORE_UNAVAILABLE if is_store else Reason.INTERNAL).value


def _details(request: object, names: tuple[str, ...]) -> str:
    if not names or not isinstance(request, Message):
        return ""
    said: dict[str, Any] = MessageToDict(request, preserving_proto_field_name=True)
    kept = {name: said[name] for name in names if name in said}
    return json.dumps(kept, ensure_ascii=False)[:MOST_TEXT] if kept else ""


def _text(message: object, name: str) -> str:
    value = getattr(message, name, "")
    # Written before the call is judged: no store takes a NUL in a text.
    return value[:MOST_TEXT].replace("\0", "\ufffd") if isinstance(value, str) else ""


def _via(call: Call) -> str:
    return "" if call.peer is call.identity else str(call.peer)


def _short(method: str) -> str:
    """`RegionService/CordonRegion`, without the package."""
    return method.rpartition(".")[2]
