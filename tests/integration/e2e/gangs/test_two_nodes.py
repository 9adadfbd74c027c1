"""A task on two nodes of real agents: its ranks find each other, and one's end ends the other."""

from intertie.model.spec import Gang
from intertie.model.states import FailureClass, Outcome, TaskState
from tests.support.cluster import Person

ALL_REDUCE = """
import os, socket, struct
rank, size = int(os.environ["INTERTIE_NODE_RANK"]), int(os.environ["INTERTIE_NODES"])
place = os.environ["MASTER_ADDR"], int(os.environ["MASTER_PORT"])
mine = 10.0 + rank
if rank == 0:
    with socket.create_server(place) as door:
        others = [door.accept()[0] for _ in range(size - 1)]
        total = mine + sum(struct.unpack("d", each.recv(8))[0] for each in others)
        for each in others:
            each.sendall(struct.pack("d", total))
else:
    import time
    for _ in range(600):
        try:
            door = socket.create_connection(place)
            break
        except OSError:
            time.sleep(0.05)
    door.sendall(struct.pack("d", mine))
    total = struct.unpack("d", door.recv(8))[0]
print("rank", rank, "sum", total)
"""
ONE_DIES = """
if [ "$INTERTIE_NODE_RANK" = 1 ]; then sleep 1; exit 7; fi
exec sleep 600
"""


async def test_two_ranks_add_their_numbers_over_the_network(person: Person) -> None:
    spec = person.spec("", command=("python3", "-c", ALL_REDUCE), large=True, gang=Gang(nodes=2))
    task = await person.create(spec)
    ended = await person.ended(task, within_s=60)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    assert len(set(ended.run.nodes)) == 2
    for rank in (0, 1):
        assert await person.printed(task, rank=rank) == f"rank {rank} sum 21.0\n".encode()


async def test_the_end_of_one_rank_ends_the_other_and_is_the_cause(person: Person) -> None:
    task = await person.submit(ONE_DIES, gang=Gang(nodes=2), attempts=1)
    ended = await person.ended(task, within_s=60)
    assert (ended.state, ended.failure_class) == (TaskState.FAILED, FailureClass.USER)
    assert (ended.run.outcome, ended.exit_code) == (Outcome.FAILED, 7)
    assert ended.message == f"rank 1 on {ended.run.nodes[1]}: it exited with code 7"
    assert not person.processes(task)
