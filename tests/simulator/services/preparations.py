"""The preparations of a simulated node. They take time, and may fail or overstate their CPU."""

from collections.abc import Callable

from intertie.model.token import Token
from serverlib.model.agent_session import CancelPreparation, PreparationUpdate, PrepareRun
from tests.simulator.engine.host import Host


class SimulatedPreparations:
    """Answers the messages of one session."""

    def __init__(self, host: Host, send: Callable[[PreparationUpdate], None]) -> None:
        self._host = host
        self._send = send
        self._active: set[tuple[str, Token]] = set()

    def on_message(self, message: PrepareRun | CancelPreparation) -> None:
        """Start or cancel a preparation. `PREPARATION` in its variables fixes the seconds."""
        if isinstance(message, CancelPreparation):
            self._active.discard((message.task, message.token))
            return
        command, rng = message.command, self._host.rng
        fixed = command.execution.env.get("PREPARATION")
        takes_ms = 1000 * int(fixed) if fixed else rng.choice((50, 2_000, 6_000, 25_000))
        update = PreparationUpdate(
            task=command.task,
            token=command.token,
            build_cpu_ms=takes_ms // 4 if fixed else rng.choice((0, takes_ms // 4, 1 << 40)),
            is_done=True,
            has_failed=not fixed and rng.random() < 0.15,
        )
        self._active.add((command.task, command.token))
        self._host.call_later(takes_ms, self._finish, update)

    def _finish(self, update: PreparationUpdate) -> None:
        if (update.task, update.token) in self._active:
            self._send(update)
