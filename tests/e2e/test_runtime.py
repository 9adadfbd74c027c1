"""Ordinary Linux programs work in a run, whatever privileges its agent has.

See docs/tasks/runtime-environment.md.
"""

import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from intertie.base.values import changed
from intertie.errors import IntertieError
from intertie.model.spec import Gang, Resources, RunSpec, TaskSpec
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task
from tests.support import unprivileged
from tests.support.cluster import RealCluster, User, connect

WRAPPERS = {
    "root": (),
    "no-sandbox": ("setpriv", "--bounding-set=-sys_admin"),
    "non-root": unprivileged.COMMAND,
}
ML_PYTHON = os.environ.get("INTERTIE_TEST_ML_PYTHON", "")
each_privilege = pytest.mark.parametrize("any_cluster", WRAPPERS, indirect=True)
needs_torch = pytest.mark.skipif(not ML_PYTHON, reason="INTERTIE_TEST_ML_PYTHON is not set")


class RestrictedCluster(RealCluster):
    """Agents with the privileges of `mode`, and a very long state directory outside /tmp."""

    def __init__(self, mode: str) -> None:
        super().__init__(Path(tempfile.mkdtemp(prefix="it-" + "long" * 30, dir="/var/lib")))
        self.layout.root.chmod(0o711)
        self.mode = mode

    def _argv(self, name: str) -> list[str]:
        if name not in self.description.agents:
            return super()._argv(name)
        if self.mode == "non-root":
            for root in (self.layout.process(name), self.identity(name)):
                for path in (root, *root.iterdir()):
                    os.chown(path, unprivileged.NOBODY, unprivileged.NOBODY)
            for parent in self.identity(name).parents[:3]:
                parent.chmod(0o711)
        return [*WRAPPERS[self.mode], *super()._argv(name)]


@pytest.fixture(
    scope="module",
    params=[
        # pytest groups tests by the position of a parameter, which `each_privilege` must match.
        *(pytest.param(mode, marks=pytest.mark.heavy) for mode in WRAPPERS),
        "shared_cluster",
        pytest.param("caller_cluster", marks=pytest.mark.heavy),
    ],
)
def any_cluster(request: pytest.FixtureRequest) -> Iterator[RealCluster]:
    if request.param not in WRAPPERS:
        shared: RealCluster = request.getfixturevalue(request.param)
        shared.heal()
        yield shared
        return
    if os.geteuid() != 0:
        pytest.skip("only root can choose an agent's privileges")
    cluster = RestrictedCluster(request.param)
    try:
        cluster.up(cluster.agents)
        yield cluster
    finally:
        cluster.end()


@pytest.fixture
async def any_user(any_cluster: RealCluster) -> AsyncIterator[User]:
    async with connect(any_cluster) as user:
        yield user


def shell(script: str, memory_mib: int = 512, **env: str) -> TaskSpec:
    return TaskSpec(
        run=RunSpec(command=(script,), shell=True, env=env),
        resources=Resources(cpu=1_000, memory=memory_mib << 20, disk=64 << 20),
    )


async def output(any_user: User, spec: TaskSpec) -> list[str]:
    ended = await any_user.wait(await any_user.create(spec), within_s=240)
    errors = (await any_user.logs(ended, "stderr")).decode()
    assert ended.state is TaskState.SUCCEEDED, f"{ended.message}\n{errors}"
    return (await any_user.logs(ended)).decode().splitlines()


async def cancel(any_user: User, task: Task) -> bytes:
    await any_user.client.cancel_task(str(task.name), "enough")
    return await any_user.logs(await any_user.wait(task))


BASICS = """
import getpass, mmap, multiprocessing, os, pwd, tempfile
from multiprocessing.shared_memory import SharedMemory

if __name__ == "__main__":
    assert len(os.listdir("/proc/self/fd")) == 4, "a descriptor of the agent leaked"
    assert pwd.getpwnam(getpass.getuser()).pw_uid == os.getuid()
    multiprocessing.Manager().shutdown()
    for method in ("spawn", "forkserver"):
        with multiprocessing.get_context(method).Pool(1) as pool:
            assert pool.map(abs, [-1]) == [1]
    SharedMemory(create=True, size=100 << 20).unlink()  # more than resources.disk
    mmap.mmap(-1, 64 << 30, flags=mmap.MAP_PRIVATE, prot=0)
    os.rename(tempfile.mkstemp()[1], "moved")
"""


async def test_a_run_has_a_user_sockets_shared_memory_and_standard_streams(any_user: User) -> None:
    script = """
        set -x
        echo "$CODE" > basics.py; python basics.py
        test "$(whoami)" = "$USER"
        id -gn > /dev/stderr
        echo "$TMPDIR" > /dev/stdout
    """
    (tmpdir,) = await output(any_user, shell(script, CODE=BASICS))
    assert not os.path.lexists(tmpdir)


async def test_a_script_runs_in_bash_and_stops_at_the_first_failure(any_user: User) -> None:
    script = "echo A=1 > env.sh\nsource env.sh\nyes $A | head -1\n(exit 3)\necho continued"
    ended = await any_user.wait(await any_user.create(shell(script)))
    assert (ended.state, await any_user.logs(ended)) == (TaskState.FAILED, b"1\n")


SAVER = """
import signal, sys, time
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
sys.stdout.write("ready\\n")  # not flushed
signal.sigwait([signal.SIGTERM])
time.sleep(1.5)
sys.stdout.write("saved\\n")
"""


async def test_every_process_gets_the_grace_period_after_its_shell_died(any_user: User) -> None:
    script = """
        python3 -c "$CODE" &
        setsid python3 -c "$CODE" &
        python3 -c "$CODE" | grep --line-buffered . | sed -u s/x/y/ | cat &
        python3 -c "$CODE" | tee log
    """
    task = await any_user.create(shell(script, CODE=SAVER))
    await any_user.wait_for_log(task, b"ready\n" * 4)
    assert (await cancel(any_user, task)).count(b"saved") == 4


async def test_memory_is_limited_over_all_processes_and_shared_pages_count_once(
    any_user: User,
) -> None:
    fill, fork = "data = b'x' * (50 << 20)", "os.fork(); os.fork()"
    await output(
        any_user, shell(f'python3 -c "import os, time; {fill}; {fork}; time.sleep(1)"', 128)
    )
    hog = f'python3 -c "import time; {fill}; time.sleep(600)" & '
    ended = await any_user.wait(await any_user.create(shell(hog * 4 + "wait -n", 128)))
    assert ended.failure_class is FailureClass.OOM_HOST


async def test_every_variable_is_honoured_or_refused_by_name(user: User) -> None:
    defaults = await output(user, user.spec("", command=["/usr/bin/env"]))
    expected = {line.partition("=")[0]: "1234" for line in defaults}
    with pytest.raises(IntertieError) as refused:
        await user.submit("true", env=expected)
    for violation in refused.value.fields:
        del expected[violation.field.rpartition(".")[2]]
    assert "MASTER_PORT" in expected
    found = await output(user, user.spec("", command=["/usr/bin/env"], env=expected))
    assert {f"{name}=1234" for name in expected} <= set(found)


@pytest.mark.parametrize(
    ("program", "message"),
    [
        ("pyhton", "'pyhton' does not exist on the node in PATH=/"),
        ("run.sh", "write ./run.sh"),
        ("./run.sh", "interpreter '/bin/shh' does not exist"),
    ],
)
async def test_a_start_failure_names_what_is_missing(
    user: User, tmp_path: Path, program: str, message: str
) -> None:
    (tmp_path / "run.sh").write_bytes(b"#!/bin/shh\n")
    (tmp_path / "run.sh").chmod(0o755)
    spec = changed(shell(""), run=RunSpec(command=(program,), workdir="."))
    assert message in (await user.wait(await user.create(spec, base=tmp_path))).message


async def test_the_first_program_in_path_runs_even_from_a_private_directory(
    user: User, tmp_path: Path
) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / "date").write_text('#!/bin/sh\necho own\nexec sleep "${1:-0}"\n')
    (tmp_path / "bin" / "date").chmod(0o755)
    run = RunSpec(command=("date", "100"), workdir=".", env={"PATH": "bin:/usr/bin"})
    task = await user.create(changed(shell(""), run=run), base=tmp_path)
    await user.wait_running(task)
    await user.wait_for_log(task, b"own")
    printed = [each.stdout async for each in user.client.exec(str(task.name), ["date"])]
    assert b"".join(printed) == b"own\n"


PROGRAMS = {
    "node": "node -e 'os.userInfo(); new WebAssembly.Memory({initial: 1})'",
    "java": 'java -XshowSettings:properties -version 2>&1 | grep "user.name = $USER"',
    "git": "git init; git config --global user.email a@b.example; git commit --allow-empty -m a",
    "gcc": "echo 'int main() {}' | gcc -x c -; ./a.out",
    "ssh-keygen": "ssh-keygen -t ed25519 -N '' -f key",
    "python3": "python -m venv env; source env/bin/activate; pip list",
}


@each_privilege
@pytest.mark.heavy
@pytest.mark.parametrize("program", PROGRAMS)
async def test_common_programs_work(any_user: User, program: str) -> None:
    if shutil.which(program, path=os.defpath) is None:
        pytest.skip(f"{program} is not installed")
    await output(any_user, shell(PROGRAMS[program]))


TORCHRUN = Path(ML_PYTHON).parent / "torchrun"
FORK = "torch.multiprocessing.set_start_method('fork')"
SHARE_FILES = "torch.multiprocessing.set_sharing_strategy('file_system')"
LOADER = """
import os, signal, threading, torch
exec(os.environ["SETUP"])
stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
batches = iter(torch.utils.data.DataLoader(torch.arange(1000), num_workers=2))
while not stopping.wait(1):
    next(batches)
    print("threads", torch.get_num_threads())
for _ in range(20):  # A step with gradient accumulation needs more than the prefetched batches.
    next(batches)
print("saved")
"""
ALL_REDUCE = """
import torch, torch.distributed as dist
dist.init_process_group("gloo")
total = torch.ones(1)
dist.all_reduce(total)
print(f"total {total.item()}")
dist.destroy_process_group()
"""


@each_privilege
@pytest.mark.heavy
@needs_torch
@pytest.mark.parametrize(
    ("launch", "setup"),
    [
        (f'{ML_PYTHON} -c "$CODE"; echo done', ""),
        (f'{ML_PYTHON} -c "$CODE"; echo done', f"{FORK}; {SHARE_FILES}"),
        (f'exec {TORCHRUN} --no-python {ML_PYTHON} -uc "$CODE"', FORK),
    ],
    ids=["python", "shared files", "torchrun"],
)
async def test_a_training_loop_with_data_loader_workers_runs_and_saves(
    any_user: User, launch: str, setup: str
) -> None:
    task = await any_user.create(shell(launch, 1024, CODE=LOADER, SETUP=setup))
    await any_user.wait_for_log(task, b"threads 1\n" * 2, within_s=240)
    assert b"saved" in await cancel(any_user, task)


@each_privilege
@pytest.mark.heavy
@needs_torch
@pytest.mark.parametrize("nodes", [1, 2])
async def test_torchrun_needs_no_options(
    any_cluster: RestrictedCluster, any_user: User, nodes: int
) -> None:
    script = f'echo "$CODE" > train.py; {TORCHRUN} train.py'
    spec = shell(script, 1024, CODE=ALL_REDUCE, PET_NPROC_PER_NODE=str(2 // nodes))
    cannot_share = nodes > 1 and any_cluster.mode == "no-sandbox"
    gang = Gang(nodes=nodes, shared=() if cannot_share else None)
    assert "total 2.0" in "".join(await output(any_user, changed(spec, gang=gang)))
