"""The demo on different kinds of machines, and the commands that it prints at the end."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest

from devcluster.cluster import Cluster
from tests.support import unprivileged
from tests.support.examples import EXAMPLES
from tests.support.waiting import WAIT_TIMEOUT_S

pytestmark = [pytest.mark.heavy, pytest.mark.timeout(1800)]

MAX_LINES = 58
"""`make demo` may print 60 lines, of which two are about the installation."""
STATEMENTS = (
    "All accelerators are simulated",
    "region cn-guian joined",
    'printed "variant ascend"',
    "Without `latency`, its plan is eu-frankfurt",
    "Without `residency`, its plan is eu-frankfurt",
    "Without `data`, its plan is eu-frankfurt",
    "The credit refunds",
    "The sum equals INV-000001",
    "INV-000001 matches the logs",
)
MACHINES = {
    "this": (),
    "no-root-no-tun": ("env", "TUN_MODE=600", *unprivileged.COMMAND),
    # As in an ordinary container, root cannot create namespaces.
    "no-sandbox": ("setpriv", "--bounding-set=-sys_admin,-setfcap"),
}


@pytest.fixture
def home() -> Iterator[Path]:
    """A directory that any user can write to, with the demo's state in `demo`."""
    path = Path(tempfile.mkdtemp(prefix="it-"))
    path.chmod(0o777)
    yield path
    if (cluster := Cluster(path / "demo")).layout.description_file.exists():
        cluster.down()
    shutil.rmtree(path, ignore_errors=True)


@pytest.mark.parametrize("machine", MACHINES)
def test_demo_passes_and_its_console_opens(machine: str, home: Path) -> None:
    if MACHINES[machine] and os.geteuid() != 0:
        pytest.skip("only root can imitate another machine")

    def shell(command: str) -> str:
        done = subprocess.run(
            [*MACHINES[machine], "/bin/sh", "-c", command],
            cwd=home,
            env={**os.environ, "HOME": str(home)},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stdout
        return done.stdout

    # The imitated user does not own this checkout, so git would refuse to name its commit.
    (home / ".gitconfig").write_text(f"[safe]\ndirectory = {EXAMPLES.parent}\n")
    printed = shell(f"PYTHONPATH={EXAMPLES.parent} {sys.executable} -m examples.demo --state demo")
    *story, start, console, stop = printed.splitlines()
    assert len(story) + 3 <= MAX_LINES, printed
    assert max(map(len, story)) <= 100, printed
    for statement in STATEMENTS:
        assert statement in printed
    assert machine != "no-sandbox" or "without a sandbox" in printed
    assert not Cluster(home / "demo").processes.alive()

    shell(start)
    link = shell(console).splitlines()[-1]
    assert httpx.get(
        link, trust_env=False, follow_redirects=True, timeout=WAIT_TIMEOUT_S
    ).is_success
    shell(stop.removeprefix("To stop it:"))
    assert not Cluster(home / "demo").processes.alive()
