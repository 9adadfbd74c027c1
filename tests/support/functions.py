"""Run a user's script against a federation, in a process of its own."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Sequence
from pathlib import Path

from devcluster.cluster import Cluster

SCRIPTS = Path(__file__).parents[1] / "data" / "functions"


def start_script(
    cluster: Cluster, script: Path | str, *arguments: str, python: Sequence[str] = (sys.executable,)
) -> subprocess.Popen[str]:
    """Start a file, or source text that can use `intertie`. Its standard streams are pipes."""
    source = f"import intertie\n{textwrap.dedent(str(script))}"
    program = [str(script)] if isinstance(script, Path) else ["-c", source]
    return subprocess.Popen(
        [*python, "-u", *program, *arguments],
        env={**os.environ, "INTERTIE_CONFIG": str(cluster.layout.context_file)},
        cwd=SCRIPTS,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def run_script(
    cluster: Cluster, script: Path | str, *arguments: str, timeout_s: float = 110
) -> tuple[str, str]:
    """Run a script that must succeed, and return its standard output and error."""
    with start_script(cluster, script, *arguments) as process:
        try:
            out, err = process.communicate(timeout=timeout_s)
        finally:
            process.kill()
    assert process.returncode == 0, out + err
    return out, err
