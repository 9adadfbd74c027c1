"""Dispatch the core's external effects, in order, after their commit."""

from collections.abc import Callable, Sequence
from typing import assert_never

from federation.adapters.assignments import SpecCache, build_assignments
from federation.domain.effects import (
    CloseSession,
    ExternalEffect,
    FederationAlarm,
    PublishMark,
    ReadCatalog,
    ReadGrant,
    Send,
    SendAssignment,
)
from intertie.base.logs import logger
from intertie.billing.metering.dsse import StatementSigner
from intertie.model.circuit_breaker import CircuitBreakerChanged
from serverlib.model.federation_session import FromFederation, HighWater
from serverlib.telemetry.alarms import contained, report_circuit_breaker
from serverlib.telemetry.metrics import ALARMS
from serverlib.telemetry.registry import Metrics

SendTo = Callable[[str, FromFederation, int], bool]
"""Queues a message on a region's session with the given number. Returns False if that session has
ended. The next run inventory repairs lost messages.
"""


_log = logger(__name__)


class EffectDispatcher:
    """Routes each effect to the adapter that performs it.

    Args:
        send: Sends a message to a region.
        read_grant: Starts reading a stored grant, without blocking.
        signer: Signs grants.
        specs: Provides the canonical bytes of specs.
        disconnect: Closes the session of a region.
        metrics: Counts alarms.
        save_mark: Saves the store's high-water mark in etcd.
        read_catalog: Starts a read of final tasks, without blocking.
    """

    def __init__(
        self,
        send: SendTo,
        read_grant: Callable[[ReadGrant], None],
        signer: StatementSigner,
        specs: SpecCache,
        disconnect: Callable[[CloseSession], None],
        metrics: Metrics,
        save_mark: Callable[[HighWater], None],
        read_catalog: Callable[[ReadCatalog], None] = lambda _: None,
    ) -> None:
        self._send = send
        self._read_grant = read_grant
        self._signer = signer
        self._specs = specs
        self._disconnect = disconnect
        self._metrics = metrics
        self._save_mark = save_mark
        self._read_catalog = read_catalog

    def __call__(self, effects: Sequence[ExternalEffect]) -> None:
        """Dispatch the effects of one commit. Its assignments share one signature."""
        assignments = [effect for effect in effects if isinstance(effect, SendAssignment)]
        signed = None
        with contained(self._metrics, "sign assignments"):
            signed = iter(build_assignments(assignments, self._signer, self._specs))
        for effect in effects:
            match effect:
                case Send():
                    with contained(self._metrics, "send to a region", region=effect.region):
                        self._send(effect.region, effect.message, effect.session)
                case SendAssignment():
                    with contained(self._metrics, "send an assignment", task=effect.task.id):
                        assign = next(signed) if signed else self._sign_alone(effect)
                        self._send(effect.task.region, assign, effect.session)
                case ReadGrant():
                    self._read_grant(effect)
                case ReadCatalog():
                    self._read_catalog(effect)
                case CloseSession():
                    self._disconnect(effect)
                case FederationAlarm(kind=kind, message=message, region=region, cause=cause):
                    self._metrics.counter(ALARMS, kind).inc()
                    _log.error(f"ALARM: {kind}", error=message, region=region, exc_info=cause)
                case PublishMark(mark=mark):
                    self._save_mark(mark)
                case CircuitBreakerChanged():
                    report_circuit_breaker(self._metrics, effect)
                case _:
                    assert_never(effect)

    def _sign_alone(self, effect: SendAssignment) -> FromFederation:
        return build_assignments([effect], self._signer, self._specs)[0]
