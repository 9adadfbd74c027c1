"""The default of `tolerance.on_disconnect`."""

from typing import Any

import pytest

from intertie.model.disconnect import disconnect_policy
from intertie.model.spec import CheckpointSpec, Kind, RunSpec, TaskSpec, Tolerance
from intertie.model.states import OnDisconnect
from intertie.model.validate import with_defaults
from intertie.wire.canonical import decode_spec, encode_spec


@pytest.mark.parametrize(
    ("fields", "policy"),
    [
        ({}, "stay"),
        ({"checkpoint": CheckpointSpec()}, "move"),
        ({"kind": Kind.TRAINING}, "move"),
        ({"tolerance": Tolerance(interruptible=True)}, "move"),
        ({"kind": Kind.TRAINING, "tolerance": Tolerance(on_disconnect=OnDisconnect.STAY)}, "stay"),
        ({"kind": Kind.WORKSPACE, "tolerance": Tolerance(interruptible=True)}, "stay"),
        ({"kind": Kind.SERVICE, "tolerance": Tolerance(interruptible=True)}, "stay"),
    ],
)
def test_policy_that_a_region_sees(fields: dict[str, Any], policy: str) -> None:
    spec = with_defaults(TaskSpec(run=RunSpec(command=("true",)), **fields))
    assert disconnect_policy(decode_spec(encode_spec(spec))) == policy
