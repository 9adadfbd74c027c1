"""An operator vouches for the death of a run: it is placed again, its old place stays taken."""

from typing import Any

import pytest

from intertie.errors import Reason
from intertie.model.agent_session import StartRun, StopRun
from intertie.model.federation_session import RunUpdate
from intertie.model.spec import TaskSpec
from intertie.model.states import Outcome, RunState
from intertie.runtime.effects import Fail, Reply
from intertie.store.codec import decoder, encode
from regional.domain.events import CreateNative, EvictRun, FenceRun
from regional.domain.runs.run import RegionRun
from tests.support.regional import Ask, Region

LONG_MS = 80_000
NATIVE = "projects/eu/tasks/03-01890000-0000-7000-8000-00000000ffff"


def _fence(region: Region, task: str) -> list[object]:
    event = FenceRun(
        correlation_id=5,
        task=task,
        reason="I pulled the plug",
        actor="olga",
        request_id="r",
        request_digest="d",
    )
    return list(region.do(event))


@pytest.fixture
def silent(linked: Region, ask: Ask, spec: TaskSpec) -> tuple[Any, str, StartRun]:
    """A region with a `stay` run on a node that has been silent for long."""
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    linked.detach("n1")
    linked.pass_ms(LONG_MS)
    linked.renew()
    return linked, task, order


def test_a_fenced_run_starts_elsewhere_and_tells_who_vouched(
    silent: tuple[Any, str, StartRun], ask: Ask
) -> None:
    region, task, order = silent
    region.attach("n2")
    out = _fence(region, task)
    (again,) = ask.sent(out, StartRun, "n2")
    assert again.token > order.token
    word = region.run(task).attestation
    assert (word.by, word.reason) == ("olga", "I pulled the plug")
    assert ask.sent(out, RunUpdate)[-1].attestation == word
    assert any(fact.get("by") == "olga" for fact in region.facts)
    decode = decoder(RegionRun)
    assert decode(encode(region.run(task))) == region.run(task)


def test_where_nothing_else_is_the_run_ends_lost(silent: tuple[Any, str, StartRun]) -> None:
    region, task, _ = silent
    assert any(isinstance(e, Reply) for e in _fence(region, task))
    run = region.run(task)
    assert (run.outcome, run.excluded) == (Outcome.LOST, ())
    assert [f.outcome for f in run.failures] == [Outcome.LOST]


def test_the_old_place_stays_taken_until_its_node_reports_the_death(
    silent: tuple[Any, str, StartRun], ask: Ask
) -> None:
    region, task, order = silent
    _fence(region, task)
    assert region.core.pool.allocation("n1").unfenced
    out = region.attach("n1", runs=[order])
    assert ask.sent(out, StopRun, "n1"), "what was vouched for as dead is stopped"
    assert region.core.pool.allocation("n1").unfenced
    region.ends("n1", order, signal=15, exit_code=None, evidence={"stopped": "1"})
    assert not region.core.pool.allocation("n1").unfenced
    assert region.run(task).outcome is Outcome.LOST


@pytest.mark.parametrize("how", ["attached", "just heard", "waiting", "ended", "unknown"])
def test_nobody_vouches_for_what_may_live_or_is_not_there(
    linked: Region, ask: Ask, spec: TaskSpec, how: str
) -> None:
    task, out = linked.assign(spec)
    (order,) = ask.sent(out, StartRun)
    linked.runs_on("n1", order)
    if how == "just heard":
        linked.detach("n1")
        linked.pass_ms(500)
    elif how == "waiting":
        task, _ = linked.assign(ask.on_devices(1))
    elif how == "ended":
        linked.ends("n1", order, exit_code=0)
    elif how == "unknown":
        task = task[:-1] + "f"
    (refused,) = [e for e in _fence(linked, task) if isinstance(e, Fail)]
    assert refused.error.reason in (Reason.WRONG_STATE, Reason.NOT_FOUND)
    if how in ("attached", "just heard"):
        assert linked.run(task).state is RunState.RUNNING


def test_native_work_that_was_evicted_is_over_when_somebody_vouches(
    linked: Region, ask: Ask, spec: TaskSpec
) -> None:
    asked = {"task": NATIVE, "request_digest": "d"}
    native = CreateNative(correlation_id=1, spec=spec, principal="op-1", request_id="n", **asked)
    (order,) = ask.sent(linked.do(native), StartRun)
    linked.runs_on("n1", order)
    linked.detach("n1")
    linked.do(EvictRun(correlation_id=2, reason="room", request_id="e", **asked))
    linked.pass_ms(LONG_MS)
    assert any(isinstance(effect, Reply) for effect in _fence(linked, NATIVE))
    assert not linked.run(NATIVE).is_live
