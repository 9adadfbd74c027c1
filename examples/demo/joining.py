"""A task waits until a region with Ascend NPUs joins, and then runs there as its Ascend variant."""

from examples.demo.session import Session
from intertie.model.states import RegionState, WaitReason
from intertie.model.task import Plan, Task

REGION = "cn-guian"


def join_and_run(session: Session) -> Task:
    """Return the finished task, whose output is a data set."""
    report = session.report
    report.step("2. A program needs eight accelerators. It waits, until an operator joins")
    name = session.submit("prepare.yaml")

    def unmatched() -> Plan | None:
        plan = session.client.explain_task(name)
        return plan if plan.wait and plan.wait.reason is WaitReason.NO_MATCHING_REGION else None

    plan = report.until("the router to find no region", unmatched)
    failed = {check.name for each in plan.verdicts for check in each.checks if not check.passed}
    report.check(
        "capability" in failed and not any(each.feasible for each in plan.verdicts),
        f"The task is {plan.state} ({WaitReason.NO_MATCHING_REGION}): no region has eight.",
    )
    _join(session)

    report.step("3. The task has variants for NVIDIA and Ascend. It runs as the one that fits")
    task = session.succeeded(name)
    (run,) = task.runs
    log = session.log(name).strip()
    report.check(
        run.region == REGION and log == "variant ascend" and "910B" in run.device_model,
        f'It ran in {run.region} on {run.device_model}, and printed "{log}".',
    )
    return task


def _join(session: Session) -> None:
    """Join as an operator does, at the ports that the development cluster has reserved."""
    region = session.layout.load().regions[REGION]
    directory = session.layout.joined(REGION)
    token = session.intertie(
        f"--context dev-admin admin token create --role region --region {REGION}",
        *("--pre-approved", "-o", "name"),
        suffix=" ...",
    )
    output = session.intertie(
        f"join --jurisdiction {region.jurisdiction} --lend 100% --tariff tariff.yaml",
        *(token, "--dir", directory, "--host", "localhost", "--no-gateway", "--no-beacon"),
        *("--listen", f"127.0.0.1:{region.ports.grpc}"),
        *("--join-listen", f"127.0.0.1:{region.join}"),
        suffix=" $TOKEN ...",
        env={"INTERTIE_CONFIG": str(directory / "context.toml")},
    )
    session.intertie(f"dev join {REGION}", suffix="   # starts its scheduler and an agent")
    member = session.client.get_region(REGION)
    session.report.check(
        member.state is RegionState.ACTIVE,
        f"{output.splitlines()[0]}, and is {member.state}.",
    )
