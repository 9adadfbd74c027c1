"""Suggested fixes for held and failed tasks, by failure class."""

from collections.abc import Mapping

from intertie.model.states import FailureClass

_BY_CLASS: Mapping[FailureClass | None, str] = {
    None: "find out why the listed nodes or regions were lost, or allow more attempts "
    "(tolerance.max_attempts)",
    FailureClass.OOM_DEVICE: "reduce the batch size, or allow larger devices "
    "(resources.accelerators, placement, budget)",
    FailureClass.OOM_HOST: "request more memory (resources.memory, tolerance.max_memory)",
    FailureClass.IO: "check the storage that the task uses, or request more disk (resources.disk)",
    FailureClass.ENVIRONMENT: "check the sources of the task's image, packages and data, and the "
    "programs that it needs on the node",
    FailureClass.COMMUNICATION: "check the network between the nodes, or exclude this region "
    "(placement.never)",
    FailureClass.HARDWARE: "ask the operators to check the listed nodes, or request other devices",
    FailureClass.HANG: "find out where the task hangs, or raise tolerance.hang_timeout",
    FailureClass.USER: "fix the program",
    FailureClass.TIME_LIMIT: "allow more time (run.timeout, tolerance.deadline)",
    FailureClass.BUDGET: "raise the budget (budget.total)",
    FailureClass.UPSTREAM: "retry the task that it depends on",
    FailureClass.CHECKPOINT: "bring its checkpoint back, or start from the beginning "
    "(task retry --from-start)",
    FailureClass.DRIVER: "use an image or packages that are built for the available devices and "
    "drivers, or skip this check with resources.accelerators.runtime: any",
    FailureClass.UNKNOWN: "check the logs of the task and of the listed nodes to see what stopped "
    "it",
    FailureClass.INTERNAL: "report this bug of Intertie to the region's operators, whose logs "
    "have the traceback",
}

NODE_FAULT = (
    "the task is not the cause, so retry it, and ask the operators to check the listed nodes "
    "(intertie pool node show)"
)


def remedy(failure: FailureClass | None) -> str:
    """Return the suggested fix for a failure class. None means that the run was lost."""
    return _BY_CLASS[failure]


def more_disk_remedy(task: str, size: int) -> str:
    """Return how to resume a task whose disk has `size` bytes, with space for it to double."""
    gibibytes = 1 + (2 * size >> 30)
    return f"Run intertie task retry {task.rpartition('/')[2]} --set resources.disk={gibibytes}GiB"
