"""A minimal future and coroutine runner for virtual time.

They let the simulator run the production coroutines that acquire and renew etcd keys. A coroutine
may only await a `Future` of this module. It is never resumed if its process crashes.
"""

from collections.abc import Callable, Coroutine, Generator
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Later(Generic[T]):
    """An awaitable value that can be set once."""

    def __init__(self) -> None:
        self._values: list[T] = []
        self._go_on: Callable[[], None] | None = None

    def set(self, value: T) -> None:
        """Set the value and resume the waiter. Later calls have no effect."""
        if self._values:
            return
        self._values.append(value)
        if self._go_on is not None:
            self._go_on()

    def then(self, go_on: Callable[[], None]) -> None:
        """Register the callback to run when the value is set."""
        self._go_on = go_on

    def __await__(self) -> Generator["Later[T]", None, T]:
        """Suspend until the value is set."""
        if not self._values:
            yield self
        return self._values[0]


def run(coroutine: Coroutine[Any, None, T], ended: Callable[[T], None]) -> None:
    """Start a coroutine and pass its result to `on_done`. Exceptions are bugs and propagate."""

    def go_on() -> None:
        try:
            waits_for: Later[object] = coroutine.send(None)
        except StopIteration as end:
            value: T = end.value
        else:
            waits_for.then(go_on)
            return
        ended(value)

    go_on()
