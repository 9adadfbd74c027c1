"""Read what a program left behind, without the parts that differ between any two runs."""

import csv
import hashlib
import re
import sqlite3
import zipfile
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

_RANDOM_NAME = re.compile(r"/[0-9a-f]{32}$")
_LOG_VERSION = re.compile(r"/version_\d+/")
_CLOCK_COLUMNS = ("t", "time/fps", "time/time_elapsed")
_TEXT = (".json", ".jsonl", ".txt", ".yaml")
_REPRODUCIBLE = (".npy", ".npz", ".pt", ".safetensors", ".ubj")

FileRows = dict[str, list[str]]
"""The content of each file, by its relative path."""


@dataclass(frozen=True)
class ProgramResult:
    """The steps of each run, and the files after the last one, unless that has failed."""

    steps: list[list[int]]
    outputs: FileRows = field(default_factory=dict)
    checkpoint: FileRows = field(default_factory=dict)
    has_failed: bool = False


def parse_steps(stdout: bytes) -> list[int]:
    return [int(step) for step in re.findall(rb"step (\d+):", stdout)]


def read_files(directory: Path) -> FileRows:
    """Read a directory tree. Lightning's logs of all runs count as one file."""
    files: FileRows = {}
    for path in sorted(filter(Path.is_file, directory.rglob("*"))):
        name = _RANDOM_NAME.sub("/*", str(path.relative_to(directory)))
        files.setdefault(_LOG_VERSION.sub("/*/", name), []).extend(_rows(path))
    return files


def without_repeats(files: FileRows) -> FileRows:
    return {name: list(dict.fromkeys(rows)) for name, rows in files.items()}


def _rows(path: Path) -> list[str]:
    if path.suffix == ".csv":
        lines = [line for line in path.read_text().splitlines() if not line.startswith("#")]
        return [
            str(sorted(item for item in row.items() if item[0] not in _CLOCK_COLUMNS))
            for row in csv.DictReader(lines)
        ]
    if path.suffix in _TEXT and path.name != "commit_success.txt":  # Orbax writes a path into it.
        return path.read_text().splitlines()
    if path.suffix in _REPRODUCIBLE:
        return [hashlib.sha256(path.read_bytes()).hexdigest()]
    # The other formats contain times, paths or random IDs. The programs export their content.
    if path.suffix == ".db":
        with closing(sqlite3.connect(path)) as database:
            return [row[0] for row in database.execute("PRAGMA integrity_check")]
    if zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as archive:
            return sorted(archive.namelist())
    return []
