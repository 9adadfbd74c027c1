"""Where a region retries a failed run, and what it reports for the federation's decision."""

from intertie.base.values import changed
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Accelerators, Gang, Resources, TaskSpec
from intertie.model.states import FailureClass, RunState
from intertie.model.token import Epoch
from serverlib.model.agent_session import StartRun
from serverlib.model.evidence import Evidence
from serverlib.runtime.effects import Tick
from tests.support.regional import CAPABILITY, Region, gpu_spec, gpus, new_region, sent

GANG = changed(gpu_spec(1), gang=Gang(nodes=2))


def _running(nodes: int, spec: TaskSpec) -> tuple[Region, dict[str, StartRun]]:
    region = new_region()
    region.connect_federation()
    for n in range(nodes):
        region.attach(f"n{n}", capability=changed(CAPABILITY, devices=gpus(2)), machine=f"m{n}")
    return region, _start(region, region.assign(spec)[1])


def _start(region: Region, out: list[object]) -> dict[str, StartRun]:
    """Start the ranks that were placed, and return their commands by node."""
    region.advance_ms(100)
    out += region.handle(Tick())
    starts = {node: start for node in region.sessions for start in sent(out, StartRun, node)}
    for node, start in starts.items():
        region.report_running(node, start)
    return starts


def _fail(region: Region, starts: dict[str, StartRun], kind: FailureClass) -> list[object]:
    """End all ranks. The first one fails with a diagnosis from its log."""
    diagnosis = Diagnosis(failure_class=kind, confidence=1, source=EvidenceSource.LOG, summary="x")
    (node, start), *others = starts.items()
    out = region.report_ended(node, start, exit_code=1, diagnosis=diagnosis)
    for node, start in others:
        out += region.report_ended(
            node, start, exit_code=None, signal=15, evidence={Evidence.STOPPED: "x"}
        )
    return out


def test_a_gang_prefers_new_nodes_after_a_timeout() -> None:
    region, first = _running(4, GANG)
    second = _start(region, _fail(region, first, FailureClass.COMMUNICATION))
    assert (len(second), second.keys() & first.keys()) == (2, set())


def test_a_gang_leaves_the_failed_node_if_only_one_other_exists() -> None:
    region, first = _running(3, GANG)
    second = _start(region, _fail(region, first, FailureClass.COMMUNICATION))
    assert second.keys() == region.sessions.keys() - {next(iter(first))}


def test_a_gang_without_other_nodes_can_return_to_its_own() -> None:
    region, first = _running(2, GANG)
    end = sent(_fail(region, first, FailureClass.COMMUNICATION), RunUpdate)[-1]
    assert (end.state, end.excluded, end.failures[0].is_only_node) == (RunState.ENDED, (), True)
    assert _start(region, region.assign(GANG, end.task, epoch=Epoch(1, 2))[1]).keys() == {
        "n0",
        "n1",
    }


def test_hardware_text_in_a_log_moves_the_run_but_excludes_nothing() -> None:
    region, first = _running(2, gpu_spec(1))
    out = _fail(region, first, FailureClass.HARDWARE)
    assert _start(region, out).keys() == region.sessions.keys() - first.keys()
    update = sent(out, RunUpdate)[-1]
    assert (update.excluded, update.failures[0].is_retried) == ((), True)


def test_a_device_oom_reports_the_size_of_the_share() -> None:
    spec = changed(gpu_spec(1), resources=Resources(accelerators=Accelerators(fraction=250)))
    region, first = _running(2, spec)
    end = sent(_fail(region, first, FailureClass.OOM_DEVICE), RunUpdate)[-1]
    assert (end.state, end.failures[0].device_memory) == (RunState.ENDED, 4 << 30)
