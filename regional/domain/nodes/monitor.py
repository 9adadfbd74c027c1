"""What happens next to a silent node and to what runs on it, and when: told, never acted on.

Must not decide anything: `downward` moves runs, by the same instants.
"""

from typing import TYPE_CHECKING

from intertie.model.states import WaitReason
from intertie.model.task import Wait
from regional.domain.runs import run as lifecycle
from regional.domain.runs.run import RegionRun

if TYPE_CHECKING:
    from regional.domain.core import RegionCore

MS = 1_000_000
_BY_WORD = "until the node reconnects or an operator vouches that it is dead"


def wait_of(core: "RegionCore", run: RegionRun) -> Wait:
    """What a run waits for whose node is unreachable."""
    assert run.node, "a run that waits is on no node"
    detail = f"{run.node} is unreachable; nothing was restarted"
    if not run.is_move:
        return Wait(
            reason=WaitReason.STALE,
            detail=detail,
            since_ms=core.now.utc_ms,
            next=f"waits {_BY_WORD}",
        )
    after = "it counts as ended" if run.stop is not None else "it starts elsewhere"
    return Wait(
        reason=WaitReason.STALE,
        detail=detail,
        since_ms=core.now.utc_ms,
        next=f"unless the node reconnects, {after} when its lease ends",
        next_ms=_lease_over_ms(core, run.node),
    )


def tell_silence(core: "RegionCore", node: str) -> None:
    """A node has become UNKNOWN: say what its runs wait for."""
    for run in list(core.held_by(node).runs.values()):
        if run.wait is None:
            after = lifecycle.moved(run, run.state, wait=wait_of(core, run))
            core.change(run, after)
            core.session.tell(after)


def tell_return(core: "RegionCore", node: str) -> None:
    """A node is back: its runs wait for nothing."""
    for run in list(core.held_by(node).runs.values()):
        if run.wait is not None:
            after = lifecycle.moved(run, run.state, wait=None)
            core.change(run, after)
            core.session.tell(after)


def missing_nodes(core: "RegionCore") -> list[str]:
    """Return the nodes that have runs but have not connected since the scheduler started."""
    return sorted(node for node, held in core.held.items() if held.runs and node not in core.nodes)


def outlook(core: "RegionCore", node: str) -> tuple[str, int]:
    """What happens next to a node that is unreachable, and when (UTC ms, 0 = not scheduled)."""
    known = core.nodes.get(node)
    if known is not None and known.session_id:
        return "", 0
    held = core.held_by(node).runs.values()
    moving = sum(run.is_move for run in held)
    staying = len(held) - moving
    words = f"; {_runs(staying, 'waits', 'wait')} {_BY_WORD}" if staying else ""
    if moving:
        told = f"its lease ends: then {_runs(moving, 'goes', 'go')} elsewhere{words}"
        return told, _lease_over_ms(core, node)
    if staying:
        return f"{_runs(staying, 'waits', 'wait')} {_BY_WORD}", 0
    return "gets no work until it reconnects", 0


def _runs(count: int, verb: str, verbs: str) -> str:
    return f"1 run {verb}" if count == 1 else f"{count} runs {verbs}"


def _lease_over_ms(core: "RegionCore", node: str) -> int:
    left_ns = core.downward.lease_over_ns(node) - core.now.boot_ns
    return core.now.utc_ms + max(0, left_ns // MS)
