"""Count what each project uses, and enforce its quotas (docs/billing/projects.md)."""

from collections import Counter
from collections.abc import Callable

import msgspec

from federation.domain.task_state.lifecycle import spec_of
from intertie.base.values import changed
from intertie.errors import IntertieError, Reason, error
from intertie.model.pool import ResourceRequest
from intertie.model.project import Quotas
from intertie.model.spec import TaskSpec
from intertie.model.states import TaskState
from intertie.model.task import Run, Task
from intertie.model.units import format_milli, format_size
from intertie.model.validate import resource_requests

MIN_BLOB_BYTES = 4_096
"""Each blob counts at least this much, so that the quota also limits their number."""
_QUEUED = frozenset({TaskState.PENDING, TaskState.ASSIGNED, TaskState.HELD})


class QuotaTracker:
    """Counts by project. `limits` returns the quotas that apply to a project.

    `user_limit` takes a project and a user, and returns that user's device limit.
    `on_release` gets a project when a part of its device quotas becomes free.
    """

    def __init__(
        self,
        limits: Callable[[str], Quotas],
        user_limit: Callable[[str, str], int | None],
        on_release: Callable[[str], None],
    ) -> None:
        self.limits = limits
        self._user_limit = user_limit
        self._on_release = on_release
        self._device_millis: Counter[str] = Counter()
        self._user_millis: Counter[tuple[str, str]] = Counter()
        self._queued: Counter[str] = Counter()
        self._spec_bytes: Counter[str] = Counter()

    def usage(self, project: str) -> Quotas:
        """Return how much of its quotas a project uses, apart from stored bytes."""
        return Quotas(
            device_millis=self._device_millis[project],
            queued_tasks=self._queued[project],
            spec_bytes=self._spec_bytes[project],
        )

    def on_task_change(self, before: Task | None, after: Task) -> None:
        """Update the counts of the task's project."""
        project, live = after.project, None if after.is_final else after
        was_queued = before is not None and before.state in _QUEUED
        self._queued[project] += (after.state in _QUEUED) - was_queued
        if before is None or live is None or before.spec is not live.spec:
            self._spec_bytes[project] += _own_spec_bytes(live) - _own_spec_bytes(before)
        if before is None or live is None or not _holds_the_same(before, live):
            self.count_devices(project, after.user, _held_millis(live) - _held_millis(before))

    def count_devices(self, project: str, user: str, millis: int) -> None:
        """Count thousandths of devices that a run may hold. Negative ones release them."""
        self._device_millis[project] += millis
        self._user_millis[project, user] += millis
        if millis < 0:
            self._on_release(project)

    def queue_space(self, project: str) -> int:
        """Return how many more tasks a project may queue. It can be negative."""
        return (self.limits(project).queued_tasks or 0) - self._queued[project]

    def submit_error(
        self, project: str, user: str, spec: TaskSpec, count: int
    ) -> IntertieError | None:
        """Return an error if a project may not queue `count` more tasks that share a spec."""
        limits, used = self.limits(project), self._spec_bytes[project]
        if self.queue_space(project) < count:
            detail = f"has {self._queued[project]} queued tasks; its quota is {limits.queued_tasks}"
            return _exceeded(project, detail, "Cancel tasks or wait for them", "queued-tasks")
        if used + (size := spec_size(spec)) > (limit := limits.spec_bytes or 0):
            detail = _too_many_bytes("unfinished specs", used, size, limit)
            return _exceeded(project, detail, "Move long texts into files, or wait", "spec-bytes")
        return self.devices_error(project, user, spec)

    def devices_error(self, project: str, user: str, spec: TaskSpec) -> IntertieError | None:
        """Return an error if a spec needs more devices than a quota would ever allow."""
        limits = self.limits(project)
        if (devices := limits.device_millis) is not None:
            needed = min(map(min_device_millis, resource_requests(spec)))
            if needed > devices:
                detail = f"may use {format_milli(devices)} devices, not {format_milli(needed)}"
                return _exceeded(project, detail, "Request fewer", "devices")
        if (devices := self._user_limit(project, user)) is not None:
            needed = min(map(min_device_millis, resource_requests(spec)))
            if needed > devices:
                who = "per user" if devices == limits.user_device_millis else f"for {user}"
                return error(
                    Reason.QUOTA_EXCEEDED,
                    f"The project {project} allows {format_milli(devices)} devices {who}, "
                    f"not {format_milli(needed)}.",
                    remedy="Request fewer, or ask its manager to raise your limit: "
                    f"intertie project member update {user} --max-devices LIMIT --until DATE",
                    metadata={"resource": f"projects/{project}", "quota": "user-devices"},
                )
        return None

    def check_upload(self, project: str, size: int, stored: int, pending: int) -> None:
        """Raise QUOTA_EXCEEDED if a project may not store a new blob of `size` bytes.

        `stored` is the size of its other blobs, and `pending` of its unfinished or failed uploads.
        """
        used, limit = stored + pending, self.limits(project).stored_bytes or 0
        if used + max(size, MIN_BLOB_BYTES) > limit:
            what = "uploaded files"
            if pending:
                what += f", including {format_size(pending)} of unfinished or failed uploads"
            detail = _too_many_bytes(what, used, size, limit)
            remedy = "Delete old tasks (intertie task delete), wait until unused files expire"
            raise _exceeded(project, detail, remedy, "stored-bytes")

    def limited_user(self, task: Task) -> str:
        """Return a task's user if they have their own limit, which must not block the others."""
        return "" if self._user_limit(task.project, task.user) is None else task.user

    def device_quota(self, project: str, user: str) -> tuple[int | None, int]:
        """Return the lowest limit, if any, and how much of it is not free, in thousandths."""
        quotas = self._device_quotas(project, user)
        if not quotas:
            return None, 0
        lowest = min(limit for _, limit, _ in quotas)
        return lowest, lowest - min(limit - used for _, limit, used in quotas)

    def device_shortfall(self, project: str, user: str, request: ResourceRequest) -> str:
        """Return why a run must wait for a device quota, or an empty string."""
        for holder, limit, used in self._device_quotas(project, user):
            if request.device_millis and used + _millis(request) > limit:
                return (
                    f"{holder} uses {format_milli(used)} of its {format_milli(limit)} "
                    f"devices, and this task needs {format_milli(_millis(request))}"
                )
        return ""

    def _device_quotas(self, project: str, user: str) -> list[tuple[str, int, int]]:
        """Return the holder, the limit and the use of each quota that applies."""
        limits = self.limits(project)
        quotas = []
        if (limit := limits.device_millis) is not None:
            quotas.append((f"the project {project}", limit, self._device_millis[project]))
        if (limit := self._user_limit(project, user)) is not None:
            quotas.append((f"the user account {user}", limit, self._user_millis[project, user]))
        return quotas


def _millis(request: ResourceRequest) -> int:
    return request.device_millis * request.nodes


def min_device_millis(request: ResourceRequest) -> int:
    """Return the least that a run counts against a device quota, in thousandths.

    A share that is given as memory can be very small, on a device that is large enough.
    """
    return 1 if request.sharing and not request.fraction else _millis(request)


def _holds_the_same(before: Task, after: Task) -> bool:
    """Return True for most updates of a run, for which no resource request need be derived."""
    if before.runs is after.runs:
        return True
    old, new = before.run, after.run
    if old is None or new is None or before.spec is not after.spec or before.region != after.region:
        return False
    return (old.variant, old.max_share) == (new.variant, new.max_share)


def _held_millis(task: Task | None) -> int:
    if task is None or task.run is None or not task.region:
        return 0
    return device_millis_of(task, task.run)


def device_millis_of(task: Task, run: Run) -> int:
    """Return the thousandths of devices with which a run counts against the quota."""
    request = resource_requests(spec_of(task))[max(run.variant, 0)]
    return _millis(changed(request, max_share=run.max_share))


def spec_size(spec: TaskSpec) -> int:
    """Return the size of a spec in bytes, as it is stored."""
    return len(msgspec.json.encode(spec))


def _own_spec_bytes(task: Task | None) -> int:
    """The members of an array share its spec."""
    return 0 if task is None or task.group else spec_size(spec_of(task))


def _too_many_bytes(what: str, used: int, size: int, limit: int) -> str:
    return (
        f"has {format_size(used)} of {what}; {format_size(size)} more would exceed its quota of "
        f"{format_size(limit)}"
    )


def _exceeded(project: str, detail: str, remedy: str, quota: str) -> IntertieError:
    return error(
        Reason.QUOTA_EXCEEDED,
        f"The project {project} {detail}.",
        remedy=f"{remedy}, or ask an administrator to raise the quota: "
        f"intertie project update {project} --max-{quota} LIMIT",
        metadata={"resource": f"projects/{project}", "quota": quota},
    )
