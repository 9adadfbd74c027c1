"""What happens to a task whose node or region is unreachable (docs/internals/guarantees.md)."""

from intertie.model.spec import Kind, TaskSpec
from intertie.model.states import OnDisconnect


def is_resumable(spec: TaskSpec) -> bool:
    """Return whether a task declares that it can be stopped and started again.

    A workspace's newest files are on its node, and a service has no work to continue.
    """
    if spec.kind in (Kind.WORKSPACE, Kind.SERVICE):
        return False
    return spec.tolerance.interruptible or spec.checkpoint is not None


def disconnect_policy(spec: TaskSpec) -> OnDisconnect:
    """Return the `tolerance.on_disconnect` that applies to a spec from `with_defaults`."""
    if spec.tolerance.on_disconnect is not None:
        return spec.tolerance.on_disconnect
    return OnDisconnect.MOVE if is_resumable(spec) else OnDisconnect.STAY


def waits_for_destination(spec: TaskSpec) -> bool:
    """Return whether a run with an expired lease is kept until the task can run elsewhere.

    Giving it up earlier would gain nothing, and lose what it saved when it stopped.
    """
    is_move = disconnect_policy(spec) is OnDisconnect.MOVE
    return is_move and is_resumable(spec) and spec.tolerance.move_after is None
