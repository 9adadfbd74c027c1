"""NotificationService, and the delivery of the core's outbox (docs/tasks/notifications.md)."""

import asyncio
import json
import os
import signal
import sys
from asyncio.subprocess import DEVNULL, PIPE
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

from federation.config import NotificationsSection
from federation.domain.events import DeliveryEnded, ReviewWork, Subscribe
from federation.domain.notifications.outbox import SUBSCRIPTION, Subscription
from intertie.api.federation.v1 import notification_service_pb2 as pb
from intertie.api.federation.v1.notification_service_pb2_grpc import NotificationServiceServicer
from intertie.base.background import cancel_and_wait
from intertie.base.logs import logger
from intertie.base.programs import python_variables
from intertie.base.system_trust import system_ca_file
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error, invalid
from intertie.identity.sealing import seal, unseal
from intertie.model.notifications import MAX_URL_BYTES, NotificationTarget
from intertie.wire.projects import NOTIFICATION_TARGET
from serverlib.config import NetworkSection
from serverlib.rpc.call import Context, caller
from serverlib.runtime.commit_loop import CommitLoop
from serverlib.store.sweeper import Sweeper

REVIEW_S = 5.0
PAUSE_S = 10.0
"""The minimum time between two messages to a user. It doubles after each failure."""
MAX_PAUSE_S = 900.0
TIMEOUT_S = 15
_TESTS_PER_MINUTE = 5
"""Per user. Each test starts a process, and sends to an address that the user chooses."""

_log = logger(__name__)


async def send(
    settings: NotificationsSection,
    url: str,
    title: str,
    body: str,
    network: NetworkSection,
) -> tuple[str, str]:
    """Send a message. Return the target's address, and why that failed or ""."""
    # Without NETRC, `requests` would give this host's passwords to the target.
    env = {"NETRC": os.devnull, "PYTHONPATH": os.pathsep.join(sys.path), **python_variables()}
    if ca_file := system_ca_file():
        env |= {"SSL_CERT_FILE": ca_file, "REQUESTS_CA_BUNDLE": ca_file}
    request = dict(settings) | {"url": url, "title": title, "body": body, "timeout_s": TIMEOUT_S}
    request["network"] = network.model_dump(exclude={"ca_file"})
    command = (sys.executable, "-P", "-m", "federation.adapters.apprise_sender")
    process = await asyncio.create_subprocess_exec(
        *command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, env=env
    )
    try:
        output, _ = await process.communicate(json.dumps(request).encode())
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    if process.returncode == -signal.SIGALRM:
        return "", f"the server did not answer within {TIMEOUT_S} s"
    if process.returncode:
        return "", f"the federation's sender ended with status {process.returncode}"
    result = json.loads(output)
    return result["address"], result["problem"]


class Notifier(NotificationServiceServicer):
    """Stores targets, encrypted with `key`, and delivers each committed line at least once."""

    def __init__(
        self,
        commit_loop: CommitLoop,
        settings: NotificationsSection,
        network: NetworkSection,
        key: bytes,
    ) -> None:
        self._commit_loop = commit_loop
        self._settings = settings
        self._permitted_hosts = (*settings.hosts, *settings.internal_hosts)
        self._network = network
        self._key = key
        self._sweeper = Sweeper("notifications", self._review, REVIEW_S)
        self._deliveries: dict[str, asyncio.Task[None]] = {}
        self._testing: set[str] = set()
        self._recent_tests: Counter[str] = Counter()
        # Separate limits, so that targets that hang do not delay those that work.
        self._working_slots = asyncio.Semaphore(4)
        self._failing_slots = asyncio.Semaphore(2)
        self._test_slots = asyncio.Semaphore(4)

    def start(self, _is_clock_trusted: Callable[[], bool]) -> None:
        """Start delivering. It does not wait for a region to confirm the clock: all may be down."""
        self._sweeper.start()

    async def stop(self) -> None:
        """Stop delivering, and kill the senders. Idempotent."""
        await self._sweeper.stop()
        await cancel_and_wait(*self._deliveries.values())

    async def GetNotificationTarget(
        self, request: pb.GetNotificationTargetRequest, context: Context
    ) -> pb.NotificationTarget:
        return self._describe()

    async def SetNotificationTarget(
        self, request: pb.SetNotificationTargetRequest, context: Context
    ) -> pb.NotificationTarget:
        own = self._own()
        event = Subscribe(project=own.project, user=own.user)
        if request.url:
            sealed = seal(self._key, request.url.encode(), own.key)
            event = changed(event, sealed_url=sealed, address=await self._test(own, request.url))
        await self._commit_loop.call(lambda id_: changed(event, correlation_id=id_))
        await cancel_and_wait(self._deliveries.get(own.key))  # This ends the old target's backoff.
        return self._describe()

    async def _test(self, own: Subscription, url: str) -> str:
        if not self._permitted_hosts:
            remedy = "Ask an administrator to set notifications.hosts or internal_hosts."
            raise error(Reason.WRONG_STATE, "This federation permits no target.", remedy=remedy)
        if len(url.encode()) > MAX_URL_BYTES:
            raise invalid("url", f"has more than {MAX_URL_BYTES} bytes")
        if own.key in self._testing:
            message = "Your previous test message is still being sent."
            raise error(Reason.RATE_LIMITED, message, remedy="Try again in a moment.")
        if self._recent_tests[own.key] >= _TESTS_PER_MINUTE:
            message = f"You have sent {_TESTS_PER_MINUTE} test messages in the last minute."
            raise error(Reason.RATE_LIMITED, message, remedy="Try again in a minute.")
        self._recent_tests[own.key] += 1
        asyncio.get_running_loop().call_later(60, self._recent_tests.subtract, [own.key])
        self._testing.add(own.key)
        try:
            async with self._test_slots:
                body = f"Messages for {own.key} will arrive here."
                address, problem = await send(
                    self._settings, url, "Intertie: a test", body, self._network
                )
        finally:
            self._testing.remove(own.key)
        if problem:
            hosts = ", ".join(self._permitted_hosts)
            remedy = f"See docs/tasks/notifications.md. The administrator permits: {hosts}"
            raise invalid("url", f"the test message failed: {problem}", remedy=remedy)
        return address

    def _get(self, key: str) -> Subscription | None:
        row = self._commit_loop.runtime.view.get(SUBSCRIPTION, key)
        return row if isinstance(row, Subscription) else None

    def _own(self) -> Subscription:
        empty = Subscription(project=caller().project or "", user=caller().name)
        return self._get(empty.key) or empty

    def _describe(self) -> pb.NotificationTarget:
        own = self._own()
        target = NotificationTarget(
            address=own.address,
            pending=len(own.pending) + own.omitted,
            problem=own.problem,
            delivered_ms=own.delivered_ms,
            permitted_hosts=self._permitted_hosts,
        )
        return NOTIFICATION_TARGET.to_pb(target)

    async def _review(self) -> int:
        self._deliveries = {key: task for key, task in self._deliveries.items() if not task.done()}
        if rows := list(self._commit_loop.runtime.view.values(SUBSCRIPTION)):
            await self._commit_loop.call(ReviewWork)
        for row in rows:
            assert isinstance(row, Subscription)
            if (row.pending or row.omitted) and row.key not in self._deliveries:
                self._deliveries[row.key] = asyncio.create_task(self._deliver_all(row.key))
        return 0

    async def _deliver_all(self, key: str) -> None:
        pause_s = PAUSE_S
        while (row := self._get(key)) and (row.pending or row.omitted):
            try:
                async with self._failing_slots if row.problem else self._working_slots:
                    problem = await self._deliver(key)
            except (IntertieError, OSError) as exc:
                problem = str(exc)
            if problem:
                _log.warning("cannot notify a user; will retry", user=key, error=problem)
            pause_s = min(2 * pause_s, MAX_PAUSE_S) if problem else PAUSE_S
            await asyncio.sleep(pause_s)

    async def _deliver(self, key: str) -> str:
        if (row := self._get(key)) is None:  # The user was removed while this waited for a slot.
            return ""
        lines = list(row.pending)
        if row.omitted:
            lines.append(f"{row.omitted} more events. See: intertie task list")
        summary = lines[0].partition(". ")[0]
        title = f"Intertie {row.project}: {summary}{' and more' if lines[1:] else ''}"
        problem = "the federation's secret.key has changed; set the target again"
        if url := unseal(self._key, row.sealed_url, row.key):
            _, problem = await send(
                self._settings, url.decode(), title, "\n".join(lines), self._network
            )
        sent = (row.key, row.sealed_url, len(row.pending), row.omitted)
        await self._commit_loop.call(lambda id_: DeliveryEnded(id_, *sent, problem))
        return problem
