"""How the cost of reading an input grows with its size, and how quickly one is refused.

`NAME_growth` is the time for ten times the usual size, divided by ten times the time for the usual
size. So 1 is linear. `NAME_refusal_s` is a whole command, which may use 1 GiB of address space.
"""

import gzip
import json
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from bench.harness import Figure, report
from intertie.base.text_input import read_lines
from intertie.formats.lending_file import load_lending
from intertie.formats.policy_file import load_policy
from intertie.formats.specfile import load_pipeline, load_spec
from intertie.formats.tariff_file import parse_tariff
from twin.traces.convert import ImportOptions, import_trace

ADDRESS_SPACE = 1 << 30
REPEATS = 5
_EPOCH = 1_770_000_000


def _task(count: int) -> str:
    variables = "".join(f"    V{i}: value {i}\n" for i in range(count))
    return f"matrix: {{N: {list(range(count))}}}\nrun:\n  command: [a]\n  env:\n{variables}"


def _json_task(count: int) -> str:
    return json.dumps({"run": {"command": ["a"] * count}}, indent=2)


def _pipeline(count: int) -> str:
    step = "name: s{0}\ndepends_on: [s{1}]\nrun: {{command: [a]}}\n"
    return "---\n".join(step.format(i + 1, i) for i in range(count))


def _tariff(count: int) -> str:
    rates = "".join(f"  - {{meter: device, model: M{i}, price: 2}}\n" for i in range(count))
    return f"version: v\ncurrency: EUR\nrates:\n  - {{meter: device, price: 1}}\n{rates}"


def _lending(count: int) -> str:
    return f"projects: [{', '.join(f'team-{i}' for i in range(count))}]\n"


def _policy(count: int) -> str:
    return "zones:\n" + "".join(f"  site-{i}: [DE/DE-HE/hall-{i}]\n" for i in range(count))


def _trace(count: int) -> str:
    row = "{0};job;lab {1};{2};{2};{3};cpu=8,gres/gpu=1,mem=64G,node=1\n"
    rows = (row.format(i, i % 50, _EPOCH + 60 * i, _EPOCH + 60 * i + 600) for i in range(count))
    return "JobID;JobName;Account;Submit;Start;End;AllocTRES\n" + "".join(rows)


def _export(count: int) -> str:
    return ("x" * 900 + "\n") * count


READERS: dict[str, tuple[Callable[[int], str], int, Callable[[Path], object]]] = {
    "task": (_task, 300, load_spec),
    "json_task": (_json_task, 1_000, load_spec),
    "pipeline": (_pipeline, 50, load_pipeline),
    "tariff": (_tariff, 15, lambda path: parse_tariff(path.read_bytes(), "tariff")),
    "lending": (_lending, 100, load_lending),
    "policy": (_policy, 200, load_policy),
    "trace": (_trace, 3_000, lambda path: import_trace(path, ImportOptions())),
    "export": (_export, 10_000, lambda path: sum(1 for _ in read_lines(path))),
}
"""How to write an input of some size, its usual size, and how to read it."""


def _seconds(read: Callable[[Path], object], path: Path, text: str) -> float:
    path.write_text(text, encoding="utf-8")
    times = []
    for _ in range(REPEATS):
        start = time.process_time()
        read(path)
        times.append(time.process_time() - start)
    return min(times)


def _oversized(directory: Path) -> Iterator[tuple[str, list[str]]]:
    """Write inputs that exceed a limit, and yield the command that reads each."""
    sparse, aliases = directory / "sparse", directory / "aliases.yaml"
    nested, packed = directory / "nested.json", directory / "trace.gz"
    sparse.touch()
    os.truncate(sparse, 8 << 30)
    levels = (f"a{i + 1}: &a{i + 1} [{', '.join([f'*a{i}'] * 10)}]\n" for i in range(12))
    aliases.write_text("a0: &a0 [x]\n" + "".join(levels))
    nested.write_text("[" * 500_000)
    packed.write_bytes(gzip.compress(bytes(64 << 20)) * 32)
    yield "large_task", ["submit", str(sparse)]
    yield "aliases", ["submit", str(aliases)]
    yield "nesting", ["submit", str(nested)]
    yield "large_tariff", ["bill", "tariff", "show", str(sparse)]
    yield "large_configuration", ["server", "agent", "serve", "--config", str(sparse), "--check"]
    yield "large_trace", ["admin", "twin", "import", str(sparse)]
    yield "packed_trace", ["admin", "twin", "import", str(packed)]


def _refusal_s(arguments: list[str]) -> float:
    def cap() -> None:
        resource.setrlimit(resource.RLIMIT_AS, (ADDRESS_SPACE, ADDRESS_SPACE))

    start = time.perf_counter()
    command = [sys.executable, "-m", "intertie.cli", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, preexec_fn=cap, check=False)
    assert "than" in done.stderr or "too deeply" in done.stderr, done.stderr
    return time.perf_counter() - start


def main() -> None:
    """Print the figures."""
    figures = report("inputs", __doc__ or "")
    with tempfile.TemporaryDirectory(prefix="intertie-bench-") as name:
        directory = Path(name)
        for kind, (write, size, read) in READERS.items():
            usual = _seconds(read, directory / "input", write(size))
            large = _seconds(read, directory / "input", write(10 * size))
            against = f"{usual * 1000:.0f} ms for the usual size"
            figures.add(Figure(f"{kind}_growth", large / usual / 10, "ratio", against))
        for kind, arguments in _oversized(directory):
            figures.add(Figure(f"{kind}_refusal_s", _refusal_s(arguments), "s"))


if __name__ == "__main__":
    main()
