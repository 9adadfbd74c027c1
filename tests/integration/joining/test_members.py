"""A project manager invites, limits and removes members."""

from typer.testing import Result

from intertie.errors import Reason, error
from tests.support.joining_harness import JoinHarness


def run(harness: JoinHarness, user: str, command: str, refused: Reason | None = None) -> Result:
    expect = error(refused, "").entry.exit if refused else 0
    return harness.cli(*command.split(), config=f"{user}.toml", expect=expect)


def start_project(harness: JoinHarness) -> None:
    """Join the manager mia, who invites ann."""
    harness.join(harness.token("manager", "--project", "demo", "--name", "mia"), config="mia.toml")
    token = run(harness, "mia", "project member invite ann -o name").stdout.strip()
    harness.join(token, config="ann.toml")


def test_a_manager_can_neither_become_somebody_else_nor_raise_limits(harness: JoinHarness) -> None:
    start_project(harness)
    assert (
        "up to 2" in run(harness, "mia", "project update demo --max-user-devices 2 -o wide").stdout
    )
    raise_limit = "project member update ann --max-devices 8 --until"
    run(harness, "ann", f"{raise_limit} 7d", Reason.PERMISSION_DENIED)
    run(harness, "mia", f"{raise_limit} 2020-01-01", Reason.INVALID_FIELD)
    run(harness, "mia", "project member update anne --max-devices 8", Reason.INVALID_FIELD)
    run(harness, "mia", f"{raise_limit} 7d")
    assert "up to 2; ann: 8 until 20" in run(harness, "ann", "project show").stdout
    for _ in range(2):  # The second secret rotates the first.
        run(harness, "mia", "auth credential create ci --role project/demo")
    assert "demo/ann" not in run(harness, "mia", "auth credential list").stdout
    for command in (
        "admin token create --role admin --name eve",
        "admin token create --role region --region eu",
        "admin token create --role client --project other --name eve",
        "admin token create --role client --project demo --name eve --location DE",
        "auth credential create eve --role admin",
        "auth credential create eve --role project/other",
        "project update demo --max-devices default",
        "project update demo --max-user-devices 1 --weight 9",
    ):
        run(harness, "mia", command, Reason.PERMISSION_DENIED)
    for command in (
        "project member invite ann",
        "project member invite ci",
        "project member invite lee-0123456789",
        "auth credential create ann --role project/demo",
    ):
        assert "another name" in run(harness, "mia", command, Reason.ALREADY_EXISTS).output
    again = run(harness, "admin", "project member invite ann --project demo")
    assert "gives access to their tasks" in again.stderr


def test_a_manager_hands_over_and_leaves(harness: JoinHarness) -> None:
    start_project(harness)
    remove = "project member remove mia --reason left --yes"
    for command in (remove, "project member update mia --no-manager"):
        assert "last manager" in run(harness, "mia", command, Reason.WRONG_STATE).output
    task = run(harness, "mia", "submit -o name -- true").stdout.strip()
    run(harness, "mia", "auth credential create ci --role project/demo")
    spare = run(harness, "mia", "project member invite spare --manager -o name").stdout.strip()
    run(harness, "mia", "project member update ann --manager")

    listed = run(harness, "ann", remove).stderr
    assert f"tasks that get no new run: {task.rpartition('/')[2]}" in listed
    assert "An unreachable region can still start" in listed
    assert "need a new secret: ci" in listed
    assert "revoked" in run(harness, "ann", "auth credential list").stdout
    assert "revoked" in harness.join(spare, expect=6).output
    run(harness, "mia", "task list", Reason.BANNED)
    assert harness.task_state(task) == "TASK_STATE_HELD"
    run(harness, "ann", f"task retry {task}")
    assert harness.task_state(task) == "TASK_STATE_PENDING"
    run(harness, "ann", f"{remove} --end-work")
    assert harness.task_state(task) == "TASK_STATE_CANCELLED"
    for user in ("ann", "admin"):
        refusal = run(harness, user, "project member invite mia --project demo", Reason.BANNED)
        assert "Choose another name" in refusal.output

    ban = "admin identity revoke spiffe://intertie.example/project/demo/ann --reason stolen"
    assert "demo has no manager now" in run(harness, "admin", ban).stderr


def test_a_spare_invitation_does_not_give_away_a_name_in_use(harness: JoinHarness) -> None:
    start_project(harness)
    invite = "project member invite bob --project demo -o name"
    first, *spares = (run(harness, by, invite).stdout.strip() for by in ("mia", "mia", "admin"))
    harness.join(first, config="bob.toml")
    listed = harness.json("auth", "credential", "list", config="bob.toml")["credentials"]
    assert [each["state"] for each in listed] == ["active", "invited", "invited"]
    revoke = f"auth credential revoke {listed[0]['name']} --reason lost"
    run(harness, "ann", revoke, Reason.NOT_FOUND)
    run(harness, "mia", revoke)
    for spare in spares:
        harness.join(spare, expect=error(Reason.ALREADY_EXISTS, "").entry.exit)
    harness.join(run(harness, "admin", invite).stdout.strip())
