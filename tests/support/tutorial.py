"""Run the code blocks of a documentation page in one shell, as a reader does.

- A `python` or `yaml` block whose first line is `# NAME.py` or `# NAME.yaml` is saved to that file.
- Each command of an `sh` block must exit with 0, or with N if it ends in `# exits with N`. An
  indented line continues the command.
- A `text` block directly after it shows lines that the commands must print. Figures and spacing may
  differ, and `...` matches any text.
- A block with the comment `# repeat until` runs again until it prints those lines.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path

from devcluster.cluster import Cluster, supervisor_pids
from tests.support.waiting import eventually_sync

ROOT = Path(__file__).resolve().parents[2]
INSTALL = "make environment && . .venv/bin/activate"
"""The only command that is left out, because the tests already run in that environment."""

_BLOCK = re.compile(r"^```(\w+)\n(.*?)^```\n(?:\n```text\n(.*?)^```)?", re.DOTALL | re.MULTILINE)
_FILE_NAME = re.compile(r"# (\w+\.(?:py|yaml))\n")
_COMMAND = re.compile(r"^\S.*(?:\n +.*)*", re.MULTILINE)
_FIGURE = r"[-+]?(?:\d[\d,.]*+(?:ms|[smhd]|[KMG]?i?B)?)++"
_END = "END-OF-COMMAND"


def missing_lines(sample: str, output: str) -> list[str]:
    """Return the lines of a page's sample output that the real output lacks."""
    return [line for line in sample.splitlines() if not re.search(_pattern(line), output)]


def _pattern(line: str) -> str:
    parts = (re.split(_FIGURE, part) for part in line.strip(" *").split("..."))
    escaped = (_FIGURE.join(map(re.escape, texts)) for texts in parts)
    return re.sub(r"(\\ )+", " *", ".*".join(escaped))


class Shell:
    """One Bash process, so that variables and the current directory last between commands."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._input, self._output = process.stdin, process.stdout

    def run(self, command: str) -> str:
        """Run a command, check its exit code, and return its stdout and stderr."""
        self._input.write(f"{{ {command}\n}} </dev/null; printf '\\n{_END} %d\\n' $?\n")
        self._input.flush()
        output = ""
        while not (line := self._output.readline()).startswith(_END):
            assert line, f"the shell exited during {command}:\n{output}"
            output += line
        output = output.removesuffix("\n")
        print(f"$ {command}\n{output}", end="")
        expected = re.search(r"# exits with (\d+)", command)
        assert line.split()[1] == (expected[1] if expected else "0"), f"{command}\n{output}"
        return output

    def follow(self, page: str, replace: Mapping[str, str] | None = None) -> str:
        """Follow a page of docs/, after replacing text in it, and return all output."""
        return self.follow_text((ROOT / "docs" / page).read_text(encoding="utf-8"), replace)

    def follow_text(self, text: str, replace: Mapping[str, str] | None = None) -> str:
        """Follow Markdown, after replacing text in it, and return all output."""
        text = text.replace(INSTALL, "true")
        for old, new in (replace or {}).items():
            text = text.replace(old, new)
        output = ""
        for language, body, sample in _BLOCK.findall(text):
            if language == "sh":
                output += self._step(body, sample)
            elif name := _FILE_NAME.match(body):
                self.save(name[1], body)
        return output

    def save(self, name: str, content: str) -> None:
        """Write a file in the current directory."""
        Path(self.run("pwd").strip(), name).write_text(content, encoding="utf-8")

    def _step(self, commands: str, sample: str) -> str:
        def attempt() -> list[str]:
            outputs = [self.run(command) for command in _COMMAND.findall(commands)]
            missing = missing_lines(sample, "".join(outputs))
            assert not missing, f"{commands}did not print {missing}:\n{''.join(outputs)}"
            return outputs

        repeats = "# repeat until" in commands
        return "".join(eventually_sync(attempt, 60, 1, what=commands) if repeats else attempt())


@contextlib.contextmanager
def open_shell() -> Iterator[Shell]:
    """Start a shell in a copy of the checkout's examples, and stop all that it started."""
    # The paths of the federation's sockets must be short.
    with tempfile.TemporaryDirectory(prefix="it-") as name:
        directory = Path(name)
        for part in ("examples", "proto"):
            ignore = shutil.ignore_patterns("node_modules", "__pycache__")
            shutil.copytree(ROOT / part, directory / part, ignore=ignore)
        programs = (Path(sys.executable).parent, os.environ["PATH"], ROOT / ".tools/conda/bin")
        environment = {k: v for k, v in os.environ.items() if not k.startswith("INTERTIE_")} | {
            "PATH": os.pathsep.join(map(str, programs)),
            "PYTHONPATH": str(ROOT),
            "TMPDIR": name,
            "BROWSER": "true",
            "INTERTIE_AGENT_SANDBOX__VETH": "false",
        }
        with subprocess.Popen(
            ["bash", "-o", "pipefail"],
            cwd=directory,
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                yield Shell(process)
            finally:
                os.killpg(process.pid, signal.SIGKILL)
                _stop_services(directory)


def _stop_services(directory: Path) -> None:
    """Stop what a failed tutorial leaves running: federations, and supervisors of joined nodes."""
    for state in (*directory.glob(".dev"), *directory.glob("*/.dev")):
        Cluster(state).down()
    for state in directory.glob("*/*/state"):
        for pid in supervisor_pids(state):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGTERM)

        def has_stopped(state: Path = state) -> bool:
            return not supervisor_pids(state)

        eventually_sync(has_stopped)
