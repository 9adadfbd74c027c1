"""I30: no byte of a task reaches a region that its placement or its project's trust excludes.

I7 says the same of residency. Trust is what its manager last set, even if a restore has undone it.
"""

from collections.abc import Callable, Mapping
from typing import Any

from intertie.model.names import project_of
from intertie.model.project import Project
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from serverlib.model.copies import CopyRequest
from tests.simulator.checkers.base import Checker
from tests.simulator.engine.history import Committed, FilesChanged, MessageSent
from tests.simulator.services.messages import VerifiedAssignment


class PlaceChecker(Checker):
    """Checks the assignments, the requests for copies, and the files that regions have."""

    invariants = ("I30",)
    row_types = frozenset({TaskSpec, Task, Project})

    def __init__(self) -> None:
        super().__init__()
        self._specs: dict[str, TaskSpec] = {}
        """By the full name of a task, or by the key of a spec that several share."""
        self._refs: dict[str, str] = {}
        self._trusted: dict[str, tuple[str, ...]] = {}

    @property
    def handlers(self) -> Mapping[type, Callable[[Any], None]]:
        return {
            Committed: self._on_commit,
            VerifiedAssignment: self._on_assignment,
            CopyRequest: self._on_copy_request,
            FilesChanged: self._on_files,
        }

    def _on_commit(self, entry: Committed) -> None:
        for _, key, row in entry.rows:
            if isinstance(row, TaskSpec):
                self._specs[key] = row
            elif isinstance(row, Project):
                self._trusted[row.id] = row.trust.regions
            elif isinstance(row, Task) and row.spec is not None:
                self._specs[str(row.name)] = row.spec
            elif isinstance(row, Task):
                self._refs[str(row.name)] = row.spec_ref

    def _on_assignment(self, entry: MessageSent) -> None:
        assert isinstance(entry.message, VerifiedAssignment), "registered for assignments only"
        self._check_request(entry, entry.message.assignment.task)

    def _on_copy_request(self, entry: MessageSent) -> None:
        request = entry.message
        assert isinstance(request, CopyRequest), "registered for CopyRequest only"
        if request.source.region != entry.target:  # Otherwise it only checks its own copy.
            self._check_request(entry, request.task)

    def _on_files(self, entry: FilesChanged) -> None:
        if entry.items:
            self._check_placement(entry.at_ms, entry.task, entry.region)

    def _check_request(self, entry: MessageSent, task: str) -> None:
        self._check_placement(entry.at_ms, task, entry.target)
        trusted = self._trusted.get(project_of(task))
        if trusted and entry.target not in trusted:
            self.fail("I30", entry.at_ms, f"{task} was sent to the untrusted {entry.target}")

    def _check_placement(self, at_ms: int, task: str, region: str) -> None:
        spec = self._specs.get(self._refs.get(task, task))
        if spec is None:
            return  # A native task.
        if spec.placement.only or spec.placement.never:
            self.occurrences["data of a confined task"] += 1
        if not may_have(spec, region):
            self.fail("I30", at_ms, f"{task} has reached {region}, which its placement excludes")


def may_have(spec: TaskSpec, region: str) -> bool:
    """Return whether the placement of a task allows a region."""
    placement = spec.placement
    return region not in placement.never and (not placement.only or region in placement.only)
