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


def disconnect_policy(spec: TaskSpec, default: OnDisconnect | None = None) -> OnDisconnect:
    """Return the `tolerance.on_disconnect` that applies to a spec from `with_defaults`.

    `default` is the project's, for a run at home.
    """
    if spec.tolerance.on_disconnect is not None:
        return spec.tolerance.on_disconnect
    if default is not None:
        return default
    return OnDisconnect.MOVE if is_resumable(spec) else OnDisconnect.STAY


def is_autonomous(spec: TaskSpec, *, at_home: bool) -> bool:
    """Return whether a run's region continues and restarts it without the federation (ADR 53).

    The expiry of the region's lease says nothing about such a run, so only a fence can move it.
    """
    return at_home and spec.tolerance.on_disconnect is not OnDisconnect.MOVE


def waits_for_destination(spec: TaskSpec) -> bool:
    """Return whether a run with an expired lease is kept until the task can run elsewhere.

    Giving it up earlier would gain nothing, and lose what it saved when it stopped.
    """
    is_move = disconnect_policy(spec) is OnDisconnect.MOVE
    return is_move and is_resumable(spec) and spec.tolerance.move_after is None
