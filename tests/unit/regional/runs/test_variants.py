"""A region chooses the variant of a native task itself."""

from intertie.formats.specfile import spec_from_dict
from regional.domain.events import CreateNative
from serverlib.model.agent_session import StartRun
from tests.support.regional import Region, sent, task_name


def test_native_task_runs_as_a_variant_that_fits(connected: Region) -> None:
    variants = [
        {"command": ["npu"], "speed": 9, "resources": {"accelerators": "910B:8"}},
        {"command": ["cpu"], "env": {"BATCH": 4}},
    ]
    spec = spec_from_dict({"run": {"variants": variants}})
    name = task_name(1).replace("vision", "eu")
    native = CreateNative(
        correlation_id=1, task=name, spec=spec, principal="op", request_id="n", request_digest="d"
    )
    (start,) = sent(connected.handle(native), StartRun)
    assert (start.execution.command, start.execution.env["BATCH"]) == (("cpu",), "4")
