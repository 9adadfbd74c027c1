"""Drop run updates that a later update in the same commit supersedes.

Each update carries the run's complete state. Placing, staging and starting often happen in one
commit, and the federation would store each step although no reader could observe it. RUNNING,
STOPPING and ENDED are always sent.
"""

from collections.abc import Sequence

from intertie.model.run_update import RunUpdate
from intertie.model.states import RunState
from regional.domain.effects import ExternalEffect, ToFederation

_ALWAYS_SENT = frozenset({RunState.RUNNING, RunState.STOPPING, RunState.ENDED})


def coalesce_run_updates(effects: Sequence[ExternalEffect]) -> Sequence[ExternalEffect]:
    """Return the effects of one commit, in order, without superseded run updates."""
    result: list[ExternalEffect] = []
    later: set[tuple[str, int]] = set()
    for effect in reversed(effects):
        if isinstance(effect, ToFederation) and isinstance(effect.message, RunUpdate):
            run = (effect.message.task, effect.session_id)
            if run in later and effect.message.state not in _ALWAYS_SENT:
                continue
            later.add(run)
        result.append(effect)
    result.reverse()
    return result
