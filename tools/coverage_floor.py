"""Check the minimum branch coverage of each package.

The minimums are percentages in `[tool.intertie.coverage]` of pyproject.toml. Raise them as coverage
grows. Lower one only with a reason in the commit message.
"""

import json
import subprocess
import sys
import tempfile
import tomllib
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tools.checklist import COVERAGE
from tools.environment import ROOT


@dataclass(slots=True)
class Tally:
    """Total and covered lines and branches of one package."""

    total: int = 0
    reached: int = 0

    @property
    def percent(self) -> float:
        """Covered percentage; 0 for a package that no test imports."""
        return 100.0 * self.reached / self.total if self.total else 0.0


def main() -> int:
    """Print the coverage of each package; return 1 if any is below its minimum."""
    floors = read_floors()
    tallies = tally(measured_files(), floors)
    missed = [package for package in floors if tallies[package].percent < floors[package]]
    for package, floor in floors.items():
        mark = "BELOW" if package in missed else "ok"
        print(f"{package:28} {tallies[package].percent:6.2f}% floor {floor:5.1f}%  {mark}")
    return 1 if missed else 0


def read_floors() -> dict[str, float]:
    """Return the minimum percentage of each package."""
    configuration = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    floors: dict[str, float] = configuration["tool"]["intertie"]["coverage"]
    return floors


def measured_files() -> dict[str, Any]:
    """Combine the data files of all processes and return coverage's JSON entry of each file."""
    coverage = [sys.executable, "-m", "coverage"]
    with tempfile.TemporaryDirectory() as temporary:
        options = ["--quiet", f"--data-file={temporary}/data"]
        combine = [*coverage, "combine", *options, "--keep", str(COVERAGE)]
        subprocess.run(combine, cwd=ROOT, check=True)
        report = Path(temporary) / "coverage.json"
        command = [*coverage, "json", *options, "--fail-under=0", "-o", str(report)]
        subprocess.run(command, cwd=ROOT, check=True)
        files: dict[str, Any] = json.loads(report.read_bytes())["files"]
    return files


def tally(files: dict[str, Any], packages: dict[str, float]) -> dict[str, Tally]:
    """Add up the files of each package; a file counts in every package that contains it."""
    tallies: dict[str, Tally] = defaultdict(Tally)
    for path, entry in files.items():
        for package in packages:
            if path.removeprefix("client/").startswith(package.replace(".", "/") + "/"):
                summary = entry["summary"]
                tallies[package].total += summary["num_statements"] + summary["num_branches"]
                tallies[package].reached += summary["covered_lines"] + summary["covered_branches"]
    return tallies


if __name__ == "__main__":
    sys.exit(main())
