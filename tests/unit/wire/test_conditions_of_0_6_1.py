"""A peer of 0.6.1 sends the newer kinds of conditions in a field of their own."""

from intertie.api.federation.v1 import task_pb2
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.task import Run
from intertie.model.token import Epoch, Token
from intertie.wire.mapping import mapper


def test_all_conditions_replaces_conditions() -> None:
    runs = mapper(Run, task_pb2.Run)
    conditions = tuple(RunCondition(kind=kind) for kind in ConditionKind)
    run = Run(n=1, token=Token(Epoch(1, 1), 1), region="eu", conditions=conditions)
    message = runs.to_pb(run)
    assert not message.all_conditions
    message.all_conditions.extend(message.conditions)
    del message.conditions[1:]
    assert runs.from_pb(message) == run
