"""The commands of docs/operate/install.md install a server on a machine without a network."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tools.environment import ROOT


@pytest.mark.heavy
@pytest.mark.timeout(900)
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create a network namespace")
def test_install_without_internet(tmp_path: Path) -> None:
    page = (ROOT / "docs/operate/install.md").read_text(encoding="utf-8")
    page = page.partition("## Install without internet")[2].replace("/opt/", f"{tmp_path}/")
    collect, install, *_ = re.findall(r"```sh\n(.*?)```", page, re.DOTALL)
    (tmp_path / "CHECKOUT").mkdir()
    copy = 'git ls-files -z | xargs -0 cp -P --parents -t "$0"'
    subprocess.run(["sh", "-ec", copy, tmp_path / "CHECKOUT"], cwd=ROOT, check=True)
    env = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    subprocess.run(["sh", "-ec", collect], cwd=tmp_path, env=os.environ | env, check=True)

    # pip reads this variable in the inverse sense. Compiling all files would take a minute.
    env |= {"HOME": str(tmp_path), "PIP_NO_COMPILE": "0"}
    offline = ["unshare", "--net", "sh", "-ec", f"rm -r CHECKOUT; ip link set lo up\n{install}"]
    report = subprocess.check_output(offline, cwd=tmp_path, env=env, text=True)

    assert re.search(r"^tasks +works", report, re.MULTILINE), report
