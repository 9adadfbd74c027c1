"""A task cannot access the files of other tasks, agents or services on the same machine."""

import os

import pytest

from tests.support.cluster import RealCluster, User

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root runs tasks as other users")

SPY = """
    for path in "$@"; do
        for place in "$path" "$path"/*; do
            if cat "$place" || ls "$place/" || (true >> "$place"); then
                echo "REACHED $place" >&3
            fi > /dev/null 2>&1
        done
    done 3>&1
    echo "looked as $(id -u)"
"""
SECRET = """
    for directory in "$INTERTIE_WORK_DIR" "$INTERTIE_OUTPUT_DIR" "$INTERTIE_SCRATCH" \
        "$INTERTIE_CHECKPOINT_DIR"
    do
        echo secret > "$directory/secret"; chmod 777 "$directory"; chmod 666 "$directory/secret"
    done
    echo "$INTERTIE_WORK_DIR"; sleep 1000
"""


async def test_task_cannot_access_other_runs_identities_or_stores(
    user: User, cluster: RealCluster
) -> None:
    other = await user.submit(SECRET)
    await user.wait_for_log(other, b"\n")
    layout = cluster.layout  # The tests' clusters show their whole directory to tasks.
    (run,) = map(str, layout.root.glob(f"**/runs/{other.id}-*"))
    work = f"{run}/work"
    targets = [
        run,
        work,
        f"{work}/secret",
        str(layout.root / "identities"),
        str(layout.root / "ca"),
        str(layout.root / "joined"),
    ]
    for name in ("federation", "region", *cluster.description.agents):
        state = layout.process(name)
        assert state.exists()
        targets += [str(path) for path in state.iterdir() if path.name not in ("runs", "bin")]
        targets += [str(path) for path in state.glob("keys")]
        targets += [str(path) for path in cluster.identity(name).iterdir()]
        targets += [str(state / "runs")]
    assert len(targets) > 40
    spy = await user.submit(SPY, *targets)
    ended = await user.wait(spy)
    lines = (await user.logs(ended)).decode().splitlines()
    assert lines[-1].startswith("looked as ")
    uid = int(lines[-1].split()[-1])
    assert uid != os.geteuid()
    assert lines[:-1] == []


async def test_a_task_sees_no_credentials_in_its_environment(user: User) -> None:
    ended = await user.wait(await user.submit("env; cat /proc/*/environ"))
    printed = (await user.logs(ended)).decode()
    assert "INTERTIE_TASK=" in printed
    for word in ("identity", "key.pem", "INTERTIE_AGENT", "BEGIN "):
        assert word not in printed
