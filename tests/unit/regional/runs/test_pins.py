"""All ranks and attempts of a task get the inputs and packages that its first node resolved."""

import pytest

from intertie.base.values import changed
from intertie.model.run_update import RunUpdate
from intertie.model.spec import DataItem, Gang, PayloadRef, PythonSpec, Resources, RunSpec, TaskSpec
from intertie.model.states import RunState
from regional.domain.runs.pin_encoding import decode_pins, encode_pins
from serverlib.model.agent_session import AgentRunUpdate, StartRun
from serverlib.model.evidence import Evidence
from tests.support.regional import Region, sent


def gang(*uris: str, python: PythonSpec | None = None) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=("true",), python=python),
        data=tuple(DataItem(name=f"in{i}", uri=uri) for i, uri in enumerate(uris)),
        resources=Resources(cpu=3_000),
        gang=Gang(nodes=2),
    )


@pytest.fixture(autouse=True)
def two_nodes(region: Region) -> None:
    region.connect_federation()
    region.attach("n1")
    region.attach("n2")


def starts(out: list[object]) -> list[tuple[str, StartRun]]:
    return [(node, start) for node in ("n1", "n2") for start in sent(out, StartRun, node=node)]


def staged(region: Region, node: str, start: StartRun, pins: dict[str, str]) -> list[object]:
    update = AgentRunUpdate(
        task=start.task,
        token=start.token,
        state=RunState.STAGING,
        pins=pins,
        evidence={Evidence.AWAITS_LAUNCH: ""},
    )
    return region.from_node(node, update)


def test_other_ranks_get_the_pins_of_rank_0_except_for_their_own_inputs(region: Region) -> None:
    python = PythonSpec(requirements=("numpy",))
    spec = gang("s3://bucket/all/", "s3://bucket/${INTERTIE_NODE_RANK}/", python=python)
    [(node, first)] = starts(region.assign(spec)[1])
    shared = {"data[0]": "all", "run.python": "numpy==2"}
    [(other, second)] = starts(staged(region, node, first, {**shared, "data[1]": "of 0"}))
    assert second.pins == shared

    out = staged(region, other, second, {"data[0]": "ignored", "data[1]": "of 1"})
    reported = decode_pins(spec, [sent(out, RunUpdate)[-1].pins])
    assert sorted(reported.values()) == ["all", "numpy==2", "of 0", "of 1"]


@pytest.mark.parametrize(
    "spec",
    [
        gang(f"hf://team/model@{'a' * 40}", f"https://example.org/a#sha256={'a' * 64}"),
        gang("s3://bucket/${INTERTIE_NODE_RANK}/"),
        gang(python=PythonSpec(file="uv.lock")),
    ],
)
def test_ranks_do_not_wait_if_they_share_nothing_that_can_change(
    region: Region, spec: TaskSpec
) -> None:
    assert len(starts(region.assign(spec)[1])) == 2


def test_a_gang_starts_if_rank_0_reports_no_pins(region: Region) -> None:
    [(node, first)] = starts(region.assign(gang("s3://bucket/all/"))[1])
    [(_, second)] = starts(staged(region, node, first, {}))
    assert second.pins == {}


def test_the_pins_of_a_restricted_task_reveal_neither_content_nor_length() -> None:
    spec = TaskSpec(run=RunSpec(), payload=PayloadRef(sha256="a" * 64, salt="salt"))
    pins = {"run.python 1": "numpy==2"}
    text = encode_pins(spec, [pins])
    assert "numpy" not in text
    assert len(text) == len(encode_pins(spec, [{"data[0] 2": "x" * 100}]))
    assert decode_pins(spec, [text]) == pins
    assert decode_pins(changed(spec, payload=PayloadRef(salt="other")), [text]) == {}
