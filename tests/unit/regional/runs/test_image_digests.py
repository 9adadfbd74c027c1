"""All ranks and placements of a run use the digest that its first node resolved."""

from intertie.model.images import inherited_digest
from intertie.model.run_update import RunUpdate
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec, Variant, When
from intertie.model.states import FailureClass, RunState
from serverlib.model.agent_session import AgentRunUpdate, StartRun, StopRun
from serverlib.model.evidence import Evidence
from tests.support.regional import Region, sent

FIRST, OTHER = (f"sha256:{digit * 64}" for digit in "12")


def assign_gang(region: Region, image: str) -> list[object]:
    region.connect_federation()
    region.attach("n1")
    region.attach("n2")
    spec = TaskSpec(run=RunSpec(image=image), resources=Resources(cpu=3_000), gang=Gang(nodes=2))
    return region.assign(spec)[1]


def starts(out: list[object]) -> list[tuple[str, StartRun]]:
    return [(node, start) for node in ("n1", "n2") for start in sent(out, StartRun, node=node)]


def resolve(region: Region, node: str, start: StartRun, digest: str) -> list[object]:
    update = AgentRunUpdate(
        task=start.task, token=start.token, state=RunState.STAGING, image_digest=digest
    )
    return region.from_node(node, update)


def test_other_ranks_start_with_the_digest_that_rank_0_resolved(region: Region) -> None:
    [(node, first)] = starts(assign_gang(region, "app:1"))
    assert (first.rank, first.execution.image) == (0, "app:1")
    out = resolve(region, node, first, FIRST)
    [(other_node, second)] = starts(out)
    assert (second.rank, second.execution.image) == (1, f"app:1@{FIRST}")
    assert sent(out, RunUpdate)[-1].image_digest == FIRST
    resolve(region, other_node, second, OTHER)
    assert {rank.image_digest for rank in region.live()} == {FIRST}


def test_ranks_do_not_wait_if_the_user_gave_a_digest(region: Region) -> None:
    assert len(starts(assign_gang(region, f"app@{FIRST}"))) == 2


def test_a_waiting_rank_ends_when_rank_0_cannot_resolve_the_image(region: Region) -> None:
    [(node, first)] = starts(assign_gang(region, "app:1"))
    out = region.report_ended(
        node, first, exit_code=None, evidence={Evidence.STAGING_USER: "no image"}
    )
    other = "n2" if node == "n1" else "n1"
    assert sent(out, StopRun, node=other)
    out = region.report_ended(other, first, exit_code=None, evidence={Evidence.LOST: "no such run"})
    end = sent(out, RunUpdate)[-1]
    assert (end.state, end.failure_class) == (RunState.ENDED, FailureClass.USER)


def test_variants_share_a_digest_only_if_they_use_the_same_image() -> None:
    variants = (Variant(when=When()), Variant(when=When(), image="rocm"), Variant(when=When()))
    run = RunSpec(image="cuda", variants=variants)
    assert [inherited_digest(run, i, {0: FIRST}) for i in range(3)] == [FIRST, "", FIRST]
