"""Measure the CPU time of each step of an asyncio task, and charge it to the current payer.

A step is what a task does between two suspensions; nothing else runs on the event loop meanwhile.
Times are CPU times of a thread, so other processes do not affect them. Plain callbacks, such as
timers and protocol parsers, are not measured. An idle process does no work for this module.
"""

import asyncio
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from time import thread_time_ns
from typing import Any, Protocol, Self

from intertie.base.logs import logger

SLOW_STEP_NS = 100_000_000
"""A step of a request that takes longer is logged."""
SHARED_STEP_NS = 25_000_000
"""A step that works for several requests starts no further one after this time."""


_log = logger(__name__)


class Payer(Protocol):
    """Who is charged for work. Both methods are called on the event loop."""

    name: str

    def charge(self, cpu_ns: int) -> None:
        """Count work that did not block the event loop."""
        ...

    def charge_step(self, cpu_ns: int) -> None:
        """Count work that blocked the event loop in one piece."""
        ...


payer: ContextVar[Payer | None] = ContextVar("intertie_payer", default=None)
"""Pays for the current task, from the start of the current step, and for the tasks it creates."""

_NOTHING = nullcontext()
step_context: ContextVar[AbstractContextManager[None]] = ContextVar(
    "intertie_step_context", default=_NOTHING
)
"""Entered during each step of the current task, and during each of its jobs in a thread."""


class LongestStep:
    """The longest step in this process."""

    cpu_ns = 0


def measure_running_loop() -> None:
    """Measure all tasks that are created from now on, and the calls of `asyncio.to_thread`."""
    loop = asyncio.get_running_loop()
    loop.set_task_factory(
        lambda loop, coroutine, **options: asyncio.Task(_Measured(coroutine), loop=loop, **options)
    )
    loop.set_default_executor(ChargingExecutor(thread_name_prefix="asyncio"))


def charge_step(to: Payer, cpu_ns: int, **log_fields: str) -> None:
    """Charge a step, and log it if it is slow. The log's context names the method and the peer."""
    to.charge_step(cpu_ns)
    if cpu_ns > SLOW_STEP_NS:
        cpu_ms = cpu_ns // 1_000_000
        _log.warning("a request blocked the event loop", cpu_ms=cpu_ms, payer=to.name, **log_fields)


class SharedStep:
    """Divides one step, such as a batch of a core, between the payers that it works for."""

    def __init__(self) -> None:
        self._cpu_ns: dict[Payer | None, int] = {}
        self._current: Payer | None = None
        self._started_ns = self._since_ns = thread_time_ns()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.switch_to(None)
        for each, cpu_ns in self._cpu_ns.items():
            if each is not None:
                charge_step(each, cpu_ns, method="a batch of the core")

    def is_long(self) -> bool:
        """Return whether the step should end, so that the event loop can do other work."""
        return thread_time_ns() - self._started_ns > SHARED_STEP_NS

    def switch_to(self, to: Payer | None) -> None:
        """Attribute the time from now on to another payer."""
        now_ns, current = thread_time_ns(), self._current
        self._cpu_ns[current] = self._cpu_ns.get(current, 0) + now_ns - self._since_ns
        self._current, self._since_ns = to, now_ns


class ChargingExecutor(ThreadPoolExecutor):
    """A thread pool that charges each job to the payer of the task that submitted it."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Schedule a job."""
        to, context = payer.get(), step_context.get()
        if to is None and context is _NOTHING:
            return super().submit(fn, *args, **kwargs)
        loop = asyncio.get_running_loop()

        def run() -> T:
            started_ns = thread_time_ns()
            try:
                with context:
                    return fn(*args, **kwargs)
            finally:
                if to is not None and not loop.is_closed():
                    loop.call_soon_threadsafe(to.charge, thread_time_ns() - started_ns)

        return super().submit(run)


class _Measured[T](Coroutine[Any, Any, T]):
    """A coroutine that times each step of another."""

    __slots__ = ("_inner",)

    def __init__(self, inner: Coroutine[Any, Any, T] | Generator[Any, Any, T]) -> None:
        self._inner = inner

    def send(self, value: object) -> object:
        started_ns = thread_time_ns()
        try:
            with step_context.get():
                return self._inner.send(value)
        finally:
            _end_step(started_ns)

    def throw(self, *error: Any) -> object:  # noqa: ANN401 - passed on unchanged
        started_ns = thread_time_ns()
        try:
            with step_context.get():
                return self._inner.throw(*error)
        finally:
            del error  # Its traceback refers to this frame.
            _end_step(started_ns)

    def close(self) -> None:
        self._inner.close()

    def __await__(self) -> Generator[Any, Any, T]:
        raise AssertionError("only its task runs this coroutine")

    def __getattr__(self, name: str) -> object:
        """Provide `cr_frame` and the like, which asyncio and anyio inspect."""
        return getattr(self._inner, name)


def _end_step(started_ns: int) -> None:
    cpu_ns = thread_time_ns() - started_ns
    LongestStep.cpu_ns = max(LongestStep.cpu_ns, cpu_ns)
    if (to := payer.get()) is not None:
        charge_step(to, cpu_ns)
