"""What a person can change so that a held task succeeds. Words only."""

from collections.abc import Mapping

from intertie.model.states import FailureClass

_BY_CLASS: Mapping[FailureClass | None, str] = {
    FailureClass.OOM_DEVICE: "ask for devices with more memory "
    "(resources.accelerators.memory), or make the batch smaller",
    FailureClass.OOM_HOST: "ask for more memory (resources.memory)",
    FailureClass.IO: "ask for more disk (resources.disk), or write less",
    FailureClass.ENVIRONMENT: "repair what the task needs before it starts: its files, its data, "
    "the programs on the node",
    FailureClass.COMMUNICATION: "look at the network between the nodes, or ask for another region "
    "(placement.never)",
    FailureClass.HARDWARE: "have the operators of the named nodes look at them, or ask for other "
    "devices",
    FailureClass.HANG: "find out where the task waits; give it a time limit (run.timeout)",
    FailureClass.USER: "repair the program",
    FailureClass.TIME_LIMIT: "give it more time (run.timeout, tolerance.deadline)",
    FailureClass.BUDGET: "raise the budget (budget.total)",
    FailureClass.UNKNOWN: "find out who ended it: its logs and the logs of the named nodes",
}
_LOST = "find out why the named nodes or regions were lost, or allow more tries "
_TRY = "(tolerance.max_attempts)"


def remedy(failure: FailureClass | None) -> str:
    """The change that would help after a failure of this class; None = the run was lost."""
    if failure is None:
        return f"{_LOST}{_TRY}"
    return _BY_CLASS[failure]
