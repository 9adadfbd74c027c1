"""Keep a bug that occurs in the work for one run from stopping the agent.

See docs/tasks/failures.md.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from edge_agent.containment.crashes import RepeatedCrashError
from edge_agent.domain.events import EventSink, InternalErrorRaised, RunKey
from intertie.base.logs import logger
from serverlib.telemetry.metrics import AGENT_INTERNAL_ERRORS
from serverlib.telemetry.registry import Metrics

_log = logger(__name__)


class Bulkhead:
    """Catches unexpected exceptions outside the core. A step is a name such as `staging`."""

    def __init__(self, metrics: Metrics, post: EventSink) -> None:
        self._metrics = metrics
        self._post = post

    @contextmanager
    def catch(
        self, key: RunKey, step: str, on_error: Callable[[str], None] | None = None
    ) -> Iterator[None]:
        """Suppress any exception of the block, and fail the run with the class INTERNAL.

        If `on_error` is given, it receives the message for the user, and must fail the run itself.
        """
        try:
            yield
        except Exception as exc:  # noqa: BLE001 - one run's input must not stop the agent
            message = self.report(str(key), step, exc)
            if on_error is None:
                self._post(InternalErrorRaised(key=key, message=message))
            else:
                on_error(message)

    def report(self, run: str, step: str, exc: Exception) -> str:
        """Count an exception, log its traceback, and return a message for the user. Thread-safe."""
        self._metrics.counter(AGENT_INTERNAL_ERRORS, step).inc()
        _log.error("internal error", run=run, step=step, exc_info=exc)
        # The text of an arbitrary exception may quote a secret, or something about the node.
        detail = str(exc) if isinstance(exc, RepeatedCrashError) else type(exc).__name__
        return f"internal error of the node's agent in the step '{step}': {detail}"
