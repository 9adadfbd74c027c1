"""A peer of 0.5 would refuse a message with a newer kind of condition."""

from intertie.api.federation.v1 import run_conditions_pb2, task_pb2
from intertie.model.run_conditions import ConditionKind, RunCondition
from intertie.model.task import Run
from intertie.model.token import Epoch, Token
from intertie.wire.mapping import mapper

KINDS_OF_0_5 = """
UNKILLABLE STOP_UNCONFIRMED CHECKPOINT_FAILING POSSIBLE_HANG MOVING_SOON LINK_DOWN IDLE DISK_FULL
OOM_KILLED DEVICE_UNUSED DELAYS_GANG HOME_NOT_SAVED HOME_INCOMPLETE HOME_SAVED CHECKPOINT_BEHIND
"""


def test_only_newer_peers_see_the_newer_kinds() -> None:
    conditions = tuple(RunCondition(kind=kind) for kind in ConditionKind)
    run = Run(n=1, token=Token(Epoch(1, 1), 1), region="eu", conditions=conditions)
    runs = mapper(Run, task_pb2.Run)
    message = runs.to_pb(run)
    names = {run_conditions_pb2.ConditionKind.Name(each.kind) for each in message.conditions}
    assert names == {f"CONDITION_KIND_{name}" for name in KINDS_OF_0_5.split()}
    assert runs.from_pb(message) == run
