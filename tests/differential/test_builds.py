"""`run.build` gives the files of `podman build`, and serves a sweep and a resume."""

import asyncio
import json
import os
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from intertie.formats.specfile import spec_from_dict
from intertie.model.states import TaskState
from intertie.model.task import Task
from tests.support.cluster import User, connect
from tests.support.podman import Podman, debian_layer
from tests.support.python_builds import write_files
from tests.support.registry import python_layer
from tests.support.software_cluster import Settings, SoftwareCluster, software_cluster
from tests.support.waiting import eventually
from tools.environment import TORCH, WHEELS

pytestmark = [
    pytest.mark.heavy,
    pytest.mark.timeout(1_200),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can map a range of user IDs"),
]

ENV = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "SOURCE_DATE_EPOCH=1700000000"]
SCRIPT = """
apt-get update -o Acquire::Languages=none && apt-get install -y --no-install-recommends cron jq
dpkg --purge gosu; rm -r /var/lib/apt/lists
useradd -m ann; echo own > ~ann/file; chown ann:redis ~ann/file
rm -r /usr/share/doc; mkdir -p /usr/share/doc/apt; echo new > /usr/share/doc/apt/new
rm /etc/issue; mkdir /etc/issue; rmdir /mnt; ln -s /srv /mnt; mv /etc/skel /etc/moved
ln /etc/debian_version hard; ln -s absent dangling; mkfifo fifo; chmod 600 /etc/motd
echo kept > /tmp/file; echo home > ~/file
"""
LIST_FILES = r"""
list() { find / -mindepth 1 -regextype egrep -regex "$RUNTIME" -prune -o "$@"; }
RUNTIME='/(proc|sys|dev|intertie|run/.containerenv|etc/(hosts|hostname|resolv.conf|mtab))'
RUNTIME=$RUNTIME'|/etc/(shells|intertie-ssh)'
list -type d -printf '%m %p/ %U:%G\n' -o -printf '%m %p %U:%G %y %n %l\n'
list -type f ! -path '/var/log/*' ! -path '/var/cache/*' -exec md5sum {} +
"""
"""Each runtime adds some files of its own. Logs and caches contain times and inode numbers."""
EXTENSION = {
    "kernels/twice.cpp": """
#include <ATen/core/Tensor.h>
#include <torch/library.h>
at::Tensor twice(const at::Tensor& x) { return x.mul(2); }
TORCH_LIBRARY(kernels, m) { m.def("twice", twice); }
""",
    "kernels/setup.py": """
from setuptools import setup
from torch.utils.cpp_extension import BuildExtension, CppExtension
extension = CppExtension("twice", ["twice.cpp"], extra_compile_args=["-O0", "-g0"])
setup(name="twice", ext_modules=[extension], cmdclass={"build_ext": BuildExtension})
""",
    "train.py": """
import importlib.util, os, pathlib, time, torch
torch.ops.load_library(importlib.util.find_spec("twice").origin)
value = torch.ops.kernels.twice(torch.tensor(int(os.environ["X"]))).item()
saved = pathlib.Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "saved")
if value == 0 and not saved.exists():
    saved.write_text("state")
    print("waiting")
    time.sleep(600)
print(value, open("/stamp").read())
""",
}


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[SoftwareCluster]:
    settings: Settings = {
        "sandbox": getattr(request, "param", {}),
        "network": {"mirrors": {}},
        "python": {"wheel_dir": str(WHEELS.resolve())} if WHEELS.exists() else {},
        "capacity": {"memory": "6GiB", "disk": "16GiB"},
    }
    with software_cluster({"west": 1}, settings) as site:
        yield site


@pytest.fixture
async def user(site: SoftwareCluster) -> AsyncIterator[User]:
    async with connect(site.cluster) as user:
        yield user


async def output(user: User, task: Task) -> str:
    ended = await user.wait(task, 900)
    assert ended.state is TaskState.SUCCEEDED, ended.message
    return (await user.logs(task)).decode()


def without_set_id(line: str) -> str:
    mode, _, rest = line.partition(" ")
    return f"{int(mode, 8) & 0o1777:o} {rest}" if len(mode) == 4 else line


@pytest.mark.parametrize("site", [{"host_paths": []}], indirect=True)
async def test_the_files_equal_those_of_podman_build(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    site.registry.push("debian", debian_layer(), Env=ENV, WorkingDir="/opt")
    image = f"{site.registry.address}/debian"
    run = {"image": image, "build": SCRIPT, "command": ["sh", "-ec", LIST_FILES]}
    ours = await output(user, await user.create(spec_from_dict({"run": run})))
    (tmp_path / "Containerfile").write_text(
        f"FROM {image}\nARG DEBIAN_FRONTEND=noninteractive\n"
        f"RUN {json.dumps(['bash', '-ec', SCRIPT])}"
    )
    with tempfile.TemporaryDirectory(prefix="it-", ignore_cleanup_errors=True) as directory:
        podman = Podman(Path(directory), "overlay")  # vfs loses a new hard link to an old file.
        await asyncio.to_thread(podman.build, tmp_path, "built")
        code, theirs, stderr = await asyncio.to_thread(podman.run, "built", "sh", "-ec", LIST_FILES)
    assert code == 0, stderr
    assert "2755 /usr/bin/crontab" in theirs
    differences = set(ours.splitlines()) ^ set(map(without_set_id, theirs.splitlines()))
    assert not differences, "\n".join(sorted(differences))


@pytest.mark.skipif(not WHEELS.exists(), reason="make test-all downloads the PyTorch wheel")
async def test_a_pytorch_extension_is_built_once_for_a_sweep_and_a_resume(
    site: SoftwareCluster, user: User, tmp_path: Path
) -> None:
    site.registry.push("python", debian_layer(), python_layer(), Env=ENV[:1])
    write_files(tmp_path, EXTENSION)
    script = """
        apt-get update && apt-get install -y --no-install-recommends g++
        pip install --no-build-isolation --no-index ./kernels
        cat /proc/sys/kernel/random/uuid > /stamp"""
    run = {
        "image": f"{site.registry.address}/python",
        "python": [TORCH, "setuptools", "pip"],
        "build": {"script": script, "files": ["kernels"]},
        "workdir": ".",
        "command": ["python", "train.py"],
    }
    fields = {
        "run": run,
        "matrix": {"X": [0, 1, 2]},
        "resources": {"cpu": 0.5, "memory": "1536MiB"},
        "tolerance": {"interruptible": True},
    }
    sweep = await user.create(spec_from_dict(fields), base=tmp_path)
    members = [each async for each in user.client.list_tasks(f'group = "{sweep.id}"')]
    results = [(await output(user, each)).split() for each in members[1:]]
    stamp = results[0][1]
    assert results == [["2", stamp], ["4", stamp]]
    await user.wait_for_log(members[0], b"waiting")
    async with site.reclaimed("west"):
        await eventually(lambda: not user.processes(members[0]), what="the eviction")
    assert (await output(user, members[0])).split()[-2:] == ["0", stamp]
