"""Invariants against duplicate execution.

I2a: two runs of a task never have running processes at the same time. The ranks of a gang count as
one run. A task with `on_disconnect: duplicate` may have two runs in different regions, but not
three.

I2b: a `move` run has no process after its deadline.

Both depend on the clock assumptions in docs/safety.md. A task is exempt after one of its processes
was unkillable (assumption C3). A process on a suspended host does not count until the host resumes.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.spec import TaskSpec
from intertie.model.states import OnDisconnect
from intertie.model.task import Task
from intertie.model.token import Token
from intertie.twin.checkers.base import Checker
from intertie.twin.engine.history import Committed, Lived

SLACK_MS = 5
Who = tuple[str, Token]
"""Identifies a process by node and token."""


class Twice(Checker):
    """Tracks running processes. `kill_ms` is the maximum time to verify a kill (T_kill)."""

    invariants = ("I2a", "I2b")
    of_rows = frozenset({TaskSpec, Task})

    def __init__(self, kill_ms: int) -> None:
        super().__init__()
        self._kill_ms = kill_ms
        self._running: dict[str, dict[Who, Lived]] = {}
        self._frozen: set[tuple[str, Who]] = set()
        self._thawed: dict[tuple[str, Who], int] = {}
        self._judged: list[tuple[Lived, Who]] = []
        self._exempt: set[str] = set()
        self._specs: dict[str, TaskSpec] = {}
        self._doubled: set[str] = set()

    @property
    def watches(self) -> Mapping[type, Callable[[Any], None]]:
        return {Lived: self._lived, Committed: self._commit}

    def _commit(self, entry: Committed) -> None:
        for kind, key, value in entry.rows:
            if isinstance(value, TaskSpec):
                self._specs[key] = value
            elif kind == "task" and isinstance(value, Task):
                spec = value.spec or self._specs[value.spec_ref]
                if spec.tolerance.on_disconnect is OnDisconnect.DUPLICATE:
                    self._doubled.add(str(value.name))

    def _lived(self, entry: Lived) -> None:
        who = (entry.node, entry.token)
        self._judge_thawed(entry.at_ms)
        running = self._running.setdefault(entry.task, {})
        match entry.what:
            case "start" | "resume":
                if entry.what == "start":
                    self._alone(entry, running, who)
                running[who] = entry
                self._frozen.discard((entry.task, who))
                if entry.what == "resume":
                    self._thawed[entry.task, who] = entry.at_ms
                    self._judged.append((entry, who))
            case "suspend":
                running.pop(who, None)
                self._frozen.add((entry.task, who))
            case "unkillable":
                self._exempt.add(entry.task)
            case "end":
                if (entry.task, who) not in self._frozen:
                    self._in_time(entry, who)
                running.pop(who, None)
                self._frozen.discard((entry.task, who))

    def _alone(self, entry: Lived, running: Mapping[Who, Lived], who: Who) -> None:
        if entry.task in self._exempt:
            return
        others = [
            other
            for other, lived in running.items()
            if other != who and (other[1] != entry.token or lived.rank == entry.rank)
        ]
        if entry.task in self._doubled and len({token for _, token in others}) == 1:
            others = [other for other in others if running[other].region == entry.region]
        for node, token in others:
            text = f"{entry.task} runs on {entry.node} as {entry.token} and on {node} as {token}"
            self.fail("I2a", entry.at_ms, text)

    def _judge_thawed(self, now_ms: int) -> None:
        """Check resumed processes, after a short delay in which expired ones must be killed."""
        while self._judged and self._judged[0][0].at_ms + SLACK_MS < now_ms:
            entry, who = self._judged.pop(0)
            running = self._running[entry.task]
            if who in running:
                self._alone(entry, running, who)

    def finish(self, at_ms: int) -> None:
        """Check the remaining resumed processes."""
        self._judge_thawed(at_ms + 2 * SLACK_MS)

    def _in_time(self, entry: Lived, who: Who) -> None:
        if not entry.until_ms or entry.task in self._exempt:
            return
        thawed_ms = self._thawed.get((entry.task, who), 0)
        latest_ms = max(entry.until_ms + self._kill_ms, thawed_ms) + SLACK_MS
        if entry.at_ms > latest_ms:
            text = (
                f"{entry.task} ran on {entry.node} {entry.at_ms - entry.until_ms} ms past its "
                "deadline"
            )
            self.fail("I2b", entry.at_ms, text)
