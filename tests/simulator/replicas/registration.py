"""Keeps an etcd key registered while a simulated process runs.

This is the virtual-time version of the production registration loop. The lease session state
machine and its etcd operations are production code.
"""

from collections.abc import Callable, Collection

from intertie.errors import InfrastructureError
from serverlib.etcd import lease_session
from serverlib.etcd.interface import Membership
from serverlib.etcd.lease_effects import StepExecutor
from tests.simulator.engine.host import Host
from tests.simulator.engine.loop import MS
from tests.simulator.replicas.future import run_coroutine

FINAL_STATES = frozenset({lease_session.State.REFUSED, lease_session.State.CLOSED})


class Registration:
    """Acquires and renews one key. Calls `on_change` when its state may have changed."""

    def __init__(
        self,
        host: Host,
        membership: Membership,
        key: str,
        *,
        incarnation: str,
        supersedes: Collection[str],
        ttl_s: int,
        on_change: Callable[[], None],
        body: bytes = b"",
    ) -> None:
        self._host = host
        self._steps = StepExecutor(
            membership,
            host.clock,
            key,
            incarnation=incarnation,
            body=body,
            supersedes=supersedes,
            on_error=_ignore_error,
        )
        self._session = lease_session.LeaseSession(ttl_s)
        self._on_change = on_change
        self._wake_ns: int | None = None

    @property
    def is_held(self) -> bool:
        """Whether this process is certain to hold the key now."""
        return self._session.is_held(self._host.clock.now())

    @property
    def rival(self) -> bytes | None:
        """The value written by another live holder, if registration was refused for that reason."""
        refused = self._session.state is lease_session.State.REFUSED and self._steps.conflict
        return refused.holder.value if refused else None

    def start(self) -> None:
        """Start acquiring the key."""
        self._execute(self._session.start(self._host.clock.now()))

    def close(self) -> None:
        """Release the key."""
        self._handle(lease_session.ReleaseRequested())

    def _handle(self, event: lease_session.Event | None) -> None:
        if event is not None:
            self._execute(self._session.handle(event, self._host.clock.now()))

    def _execute(self, effects: list[lease_session.Effect]) -> None:
        for effect in effects:
            match effect:
                case lease_session.WakeAt(boot_ns=boot_ns):
                    self._wake_ns = boot_ns
                    left_ns = boot_ns - self._host.clock.boot_ns
                    self._host.call_later(max(0, left_ns) / MS + 1, self._wake, boot_ns)
                case lease_session.HeldChanged():
                    self._on_change()
                case _:
                    run_coroutine(self._steps.execute(effect), self._handle)
        if self._session.state in FINAL_STATES:
            self._wake_ns = None
            self._on_change()

    def _wake(self, boot_ns: int) -> None:
        if boot_ns == self._wake_ns:
            self._wake_ns = None
            self._handle(lease_session.Woken())


def _ignore_error(error: InfrastructureError) -> None:
    """Ignore an error that a real service would log."""
    del error
