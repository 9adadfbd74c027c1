"""Record audited gRPC calls and refused calls in the audit log.

An action is written durably before it runs, so none can be missing. Its outcome is written
before the response. With `AuditRule.on_success_only`, one entry is written after success and before
the response, and a replay is not recorded again. Refused calls are aggregated
(`serverlib.rpc.refusals`) and written every few seconds.

If the log cannot be written, audited actions fail. Refusals, and reads of the caller's own data,
are not affected.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from intertie.base.background import cancel_and_wait
from intertie.base.interfaces import Clock, StoreUnavailableError
from intertie.base.logs import logger
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.identity.spiffe import Role
from intertie.rules.audit.entry import AuditEntry, AuditEntryKind
from serverlib.rpc.call import Call
from serverlib.rpc.log import AuditLog
from serverlib.rpc.methods import AUDIT_RULES, AuditRule
from serverlib.rpc.refusals import Refusal, RefusalCounter

EVERY_S = 5.0
OK = "OK"
MAX_TEXT = 1_000
"""Maximum characters recorded for a reason or for details."""
MAX_BUFFERED = 10_000
"""Maximum entries buffered while the log is unavailable."""
MAX_REMEMBERED = 1_000
"""Number of callers whose last result is remembered, to detect replays."""
REPEAT_WINDOW_MS = 600_000
_DENIED = frozenset({"PERMISSION_DENIED", "UNAUTHENTICATED"})

_log = logger(__name__)


class AuditTrail:
    """Writes audit entries for one server.

    Args:
        log: The audit log.
        clock: The time source.
        forwards: Whether this process forwards calls to the leader, which then records the actions.
    """

    def __init__(self, log: AuditLog, clock: Clock, *, forwards: bool = False) -> None:
        self._log = log
        self._clock = clock
        self._forwards = forwards
        self._refusals = RefusalCounter(clock.now().utc_ms)
        self._buffer: list[AuditEntry] = []
        self._last_results: dict[tuple[str, str], str] = {}
        self._recorded_until_ms: dict[tuple[str, ...], int] = {}
        self._recording = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start flushing buffered entries periodically."""
        assert self._task is None, "already started"
        self._task = asyncio.create_task(self._run(), name="audit trail")

    async def stop(self) -> None:
        """Flush the remaining entries and stop. Idempotent."""
        task, self._task = self._task, None
        if task is not None:
            await cancel_and_wait(task)
            await self._flush()
        await self._log.close()

    def rule_for(self, call: Call) -> AuditRule | None:
        """Return the audit rule for a call, or None if the call is not audited."""
        rule = None if self._forwards else AUDIT_RULES.get(call.method)
        if rule is None or call.identity.role is rule.exempt_role:
            return None
        is_dry_run = getattr(getattr(call.request, "gate", None), "dry_run", False)
        return None if is_dry_run or getattr(call.request, "validate_only", False) else rule

    async def record[T](
        self, call: Call, rule: AuditRule, handler: Callable[[], Awaitable[T]]
    ) -> T:
        """Run `handler` and record the action and its outcome."""
        entry = _entry(call, rule, self._clock.now().utc_ms)
        if rule.on_success_only:
            response = await handler()
            created = "" if entry.subject else _text(response, rule.subject)
            is_replay = created and self._last_results.get((entry.actor, entry.action)) == created
            if rule.results or not is_replay:
                subject = entry.subject or created
                details = entry.details or _details(response, rule.results)
                await self._log.append(changed(entry, subject=subject, details=details, outcome=OK))
                self._remember(entry, created)
            return response
        number = await self._log.append(entry)
        try:
            response = await handler()
        except asyncio.CancelledError:
            self._buffer.append(self._outcome(number, ""))  # The action may still take effect.
            raise
        except Exception as exc:
            await self._append_or_buffer(self._outcome(number, _reason(exc)))
            raise
        subject = "" if entry.subject else _text(response, rule.subject)
        await self._append_or_buffer(self._outcome(number, OK, subject))
        return response

    def _outcome(self, of: int, outcome: str, subject: str = "") -> AuditEntry:
        at_ms = self._clock.now().utc_ms
        return AuditEntry(
            kind=AuditEntryKind.OUTCOME, at_ms=at_ms, of=of, outcome=outcome, subject=subject
        )

    async def _append_or_buffer(self, entry: AuditEntry) -> None:
        """Write an entry now if possible. A failure must not hide the result of the action."""
        try:
            await self._log.append(entry)
        except StoreUnavailableError, IntertieError:
            self._buffer.append(entry)

    async def record_exec(self, actor: str, task: str, details: Mapping[str, object]) -> None:
        """Durably record that a user may run a command inside a task, before it starts.

        A browser opens many connections. Those with the same details, which include a `port`, are
        recorded once in `REPEAT_WINDOW_MS`.
        """
        if "port" not in details:
            await self._append_session("DebugService/Exec", actor, task, details)
        else:
            await self._append_once("DebugService/Exec", actor, task, details)

    async def record_access(self, kind: str, actor: str, task: str, owner: str) -> None:
        """Durably record an access to another person's task, once in `REPEAT_WINDOW_MS`."""
        await self._append_once(f"Access/{kind}", actor, task, {"owner": owner})

    async def record_accesses(self, kind: str, actor: str, owners: Mapping[str, str]) -> None:
        """Durably record accesses to the tasks of other persons, by task, in one commit."""
        await asyncio.gather(
            *(
                self._append_session(f"Access/{kind}", actor, task, {"owner": owner})
                for task, owner in owners.items()
            )
        )

    async def record_run_call(self, call: Call) -> None:
        """Durably record that a run reads or uploads, once per method in `REPEAT_WINDOW_MS`."""
        project = f"projects/{call.identity.project}"
        details = {"via": _via(call)}
        await self._append_once(_short(call.method), str(call.identity), project, details)

    async def _append_once(
        self, action: str, actor: str, task: str, details: Mapping[str, object]
    ) -> None:
        key = (action, actor, task, json.dumps(details))
        async with self._recording:
            now_ms = self._clock.now().utc_ms
            if now_ms >= self._recorded_until_ms.get(key, 0):
                await self._append_session(action, actor, task, details)
                if len(self._recorded_until_ms) >= MAX_REMEMBERED:
                    self._recorded_until_ms.clear()
                self._recorded_until_ms[key] = now_ms + REPEAT_WINDOW_MS

    async def record_save(self, actor: str, task: str, details: Mapping[str, object]) -> None:
        """Durably record that a user requests a snapshot of a task."""
        await self._append_session("DebugService/Save", actor, task, details)

    async def _append_session(
        self, action: str, actor: str, task: str, details: Mapping[str, object]
    ) -> None:
        entry = AuditEntry(
            kind=AuditEntryKind.ACTION,
            at_ms=self._clock.now().utc_ms,
            actor=actor,
            action=action,
            subject=task,
            details=json.dumps(details),
            outcome=OK,
        )
        try:
            await self._log.append(entry)
        except StoreUnavailableError:
            raise error(Reason.STORE_UNAVAILABLE, "The audit log cannot be written.") from None

    def _remember(self, entry: AuditEntry, created: str) -> None:
        """Remember the result, so that a retry after a lost response is not recorded twice."""
        self._last_results.pop((entry.actor, entry.action), None)
        if len(self._last_results) >= MAX_REMEMBERED:
            del self._last_results[next(iter(self._last_results))]
        self._last_results[entry.actor, entry.action] = created

    def append_later(self, entry: AuditEntry) -> None:
        """Buffer an entry for the next flush, without waiting."""
        self._buffer.append(entry)

    def record_refusal(self, call: Call, exc: IntertieError, *, in_handler: bool) -> None:
        """Count a refused call, unless it is an action whose outcome records the error."""
        if in_handler:
            rule = self.rule_for(call)
            if rule is not None and not rule.on_success_only:
                return
            is_public = rule is not None or call.identity.role is Role.ANONYMOUS
            if not is_public and exc.entry.code not in _DENIED:
                return
        refusal = Refusal(str(call.identity), _via(call), _short(call.method), exc.reason.value)
        self._refusals.add(refusal, self._clock.now().utc_ms)

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(EVERY_S)
            await self._flush()

    async def _flush(self) -> None:
        buffered, self._buffer = self._buffer, []
        entries = [*buffered, *self._refusals.flush(self._clock.now().utc_ms)]
        if not entries:
            return
        written = await asyncio.gather(
            *(self._log.append(entry) for entry in entries), return_exceptions=True
        )
        errors = [result for result in written if isinstance(result, BaseException)]
        if errors:
            _log.warning(
                "failed to write audit entries; will retry", count=len(errors), error=str(errors[0])
            )
            pairs = zip(entries, written, strict=True)
            unwritten = [
                entry
                for entry, written_result in pairs
                if isinstance(written_result, BaseException)
            ]
            self._buffer[:0] = unwritten[:MAX_BUFFERED]


def _entry(call: Call, rule: AuditRule, at_ms: int) -> AuditEntry:
    request = call.request
    forced = _text(getattr(request, "gate", None), "force_reason")
    return AuditEntry(
        kind=AuditEntryKind.ACTION,
        at_ms=at_ms,
        actor=str(call.identity),
        via=_via(call),
        action=_short(call.method),
        subject=_text(request, rule.subject),
        reason=_text(request, rule.reason) + (forced and f" (forced: {forced})"),
        details=_details(request, rule.details),
    )


def _reason(exc: Exception) -> str:
    if isinstance(exc, IntertieError):
        return exc.reason.value
    is_store = isinstance(exc, StoreUnavailableError)
    return (Reason.STORE_UNAVAILABLE if is_store else Reason.INTERNAL).value


def _details(request: object, names: tuple[str, ...]) -> str:
    if not names or not isinstance(request, Message):
        return ""
    fields: dict[str, Any] = MessageToDict(request, preserving_proto_field_name=True)
    selected = {name: fields[name] for name in names if name in fields}
    return json.dumps(selected, ensure_ascii=False)[:MAX_TEXT] if selected else ""


def _text(message: object, name: str) -> str:
    value = getattr(message, name, "")
    value = getattr(value, "name", value)
    # The request is not validated yet, and the stores reject NUL in strings.
    return value[:MAX_TEXT].replace("\0", "\ufffd") if isinstance(value, str) else ""


def _via(call: Call) -> str:
    if run := call.identity.run:
        return f"{run.scheduler} for run {run.n} of {run.task}"
    return "" if call.peer is call.identity else str(call.peer)


def _short(method: str) -> str:
    """Strip the package from a method name, leaving `RegionService/CordonRegion`."""
    return method.rpartition(".")[2]
