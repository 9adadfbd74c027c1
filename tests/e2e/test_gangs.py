"""The ranks of a gang on two real agents connect to each other and fail together."""

from pathlib import Path

from intertie.model.spec import Gang
from intertie.model.states import FailureClass, Outcome, TaskState
from tests.support.cluster import RealCluster, User, last_run

ALL_REDUCE = """
import os, socket, struct
rank, size = int(os.environ["INTERTIE_NODE_RANK"]), int(os.environ["INTERTIE_NODES"])
assert os.environ["NODE_RANK"] == str(rank), "Lightning reads it"
place = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
mine = 10.0 + rank
if rank == 0:
    with socket.create_server(place) as peer:
        others = [peer.accept()[0] for _ in range(size - 1)]
        total = mine + sum(struct.unpack("d", each.recv(8))[0] for each in others)
        for each in others:
            each.sendall(struct.pack("d", total))
else:
    import time
    for _ in range(600):
        try:
            peer = socket.create_connection(place)
            break
        except OSError:
            time.sleep(0.05)
    peer.sendall(struct.pack("d", mine))
    total = struct.unpack("d", peer.recv(8))[0]
print("rank", rank, "sum", total)
"""
ONE_DIES = """
if [ "$INTERTIE_NODE_RANK" = 1 ]; then sleep 1; exit 7; fi
exec sleep 600
"""


async def test_two_ranks_add_their_numbers_over_the_network(user: User) -> None:
    spec = user.spec("", command=("python3", "-c", ALL_REDUCE), large=True, gang=Gang(nodes=2))
    task = await user.create(spec)
    ended = await user.wait(task, within_s=60)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert len(set(last_run(ended).nodes)) == 2
    for rank in (0, 1):
        assert await user.logs(task, rank=rank) == f"rank {rank} sum 21.0\n".encode()


async def test_failed_rank_stops_the_other_and_is_reported_as_the_cause(user: User) -> None:
    task = await user.submit(ONE_DIES, gang=Gang(nodes=2), attempts=1)
    ended = await user.wait(task, within_s=60)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert (last_run(ended).outcome, ended.exit_code) == (Outcome.FAILED, 7)
    assert ended.message == f"rank 1 on {last_run(ended).nodes[1]}: it exited with code 7"
    assert not user.processes(task)


ON_RANK_0 = """
peer=$(sed -n '2s/ .*//p' "$INTERTIE_HOSTFILE")
grep -c 'slots=1$' "$INTERTIE_HOSTFILE"
head -c 3000000 /dev/zero | ssh -x -o BatchMode=yes "$peer" cat | wc -c
yes | ssh rank-1 'echo "remote $INTERTIE_NODE_RANK"; exit 3' || echo "code $?"
INTERTIE_GANG_KEY_FILE=/dev/null ssh rank-1 echo intruder || echo "code $?"
"""


def test_rank_0_runs_commands_on_its_peer_and_follow_shows_both(
    cluster: RealCluster, tmp_path: Path
) -> None:
    (tmp_path / "lead.sh").write_text(ON_RANK_0)
    script = "intertie-launch sh lead.sh; printf $INTERTIE_PROCESSES/$INTERTIE_ACCELERATORS"
    options = ("--nodes=2", "--memory=256MiB", "--name=peers", "--workdir=.", "--follow")
    done = cluster.cli("submit", *options, "--", "sh", "-ec", script, cwd=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
    first = ["2", "3000000", "remote 1", "code 3", "code 255", "2/0"]
    expected = {*(f"rank 0 | {line}" for line in first), "rank 1 | 2/0"}
    assert set(done.stdout.splitlines()) == expected, done.stderr
    assert "[intertie:" not in done.stderr
    assert "remote host has disconnected" not in done.stderr
    tails = cluster.cli("task", "logs", "peers", "--follow", "--tail=1", "--stdout").stdout
    assert sorted(tails.splitlines()) == ["rank 0 | 2/0", "rank 1 | 2/0"]
    assert cluster.cli("task", "logs", "peers", "--follow", "--rank=1").stdout == "2/0"
