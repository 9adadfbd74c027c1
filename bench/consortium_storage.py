"""Measure the saves and the stored bytes of `bench.consortium`, from the hosts' files."""

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from bench.consortium_departure import CANARY
from bench.consortium_job import SAVE_EVERY
from bench.consortium_sites import DISK, HOMES, NODE, STATE, Consortium, SeenProgram, operator
from tests.support.canaries import files_with
from tests.support.sites.host import Host

MIN_DISKS = 5
MIN_SAVES_DURING_UPLOAD = 2
"""If a job saves twice during one upload, that upload took longer than its save interval."""
_MAX_INPUT_BYTES = 64 << 10
"""A region may keep this much in cached inputs. Anything more counts as a leak."""
_IN_JOB_SOURCE = "SAVE_EVERY"
_HEADER = re.compile(rb"\d+ [0-9a-f]{64} ")


def _files(root: Path) -> Iterator[Path]:
    for directory, _, names in os.walk(root):
        yield from (Path(directory, name) for name in names)


def _read_save(path: Path) -> tuple[bytes, int]:
    """Return the step and state with which a save or its first chunk begins, and the size.

    Other files have an empty header, and a file that is gone has the size 0.
    """
    with suppress(OSError):
        if path.is_file():
            with path.open("rb") as file:
                header = _HEADER.match(file.read(100))
                return header[0] if header else b"", os.fstat(file.fileno()).st_size
    return b"", 0


def _step_of(header: bytes) -> int:
    return int(header.split()[0])


def saved_step(program: SeenProgram) -> int:
    """Return the step of a running training's last save, or 0."""
    header, _ = _read_save(program.checkpoints / "last.pt")
    return _step_of(header) if header else 0


class StorageWatch:
    """Samples the jobs' saves and the regions' blobs, so each figure is a lower bound.

    Attributes:
        written_bytes: The size of all different saves.
        stored_bytes: The size of all blobs that have arrived in any region, with the copies.
        saves_during_upload: The most saves that a job made while an earlier one was on its way.
    """

    def __init__(self, sites: Consortium) -> None:
        self.written_bytes = 0
        self.stored_bytes = 0
        self.saves_during_upload = 0
        self._sites = sites
        self._writers: dict[bytes, str] = {}
        self._arrived: set[bytes] = set()
        self._blobs: set[Path] = set()

    def watch_storage(self) -> None:
        """Scan the jobs' saves and the regions' blobs every two seconds, until the trial ends."""
        before: dict[str, int] = {}
        self._scan_blobs(before)
        self.stored_bytes = 0  # What was stored before the faults does not count.
        while not self._sites.ended.wait(2):
            steps = self._scan_saves()
            # A new blob was missing in the last scan, which began after `before` was read.
            self._scan_blobs(before)
            before = steps

    def _scan_saves(self) -> dict[str, int]:
        """Return the last saved step of each PID."""
        steps = {}
        for program in self._sites.running:
            if program.rank != "0":  # It would read the same file, over the network.
                continue
            header, size = _read_save(program.checkpoints / "last.pt")
            if header:
                if header not in self._writers:
                    self.written_bytes += size
                self._writers[header] = program.pid
                steps[program.pid] = _step_of(header)
        return steps

    def _scan_blobs(self, steps: dict[str, int]) -> None:
        for head in filter(self._sites.survives, list(self._sites.heads.values())):
            for path in set(_files(head.path(f"{DISK}/blobs/projects"))) - self._blobs:
                self._blobs.add(path)
                header, size = _read_save(path)
                self.stored_bytes += size
                if header in self._writers and header not in self._arrived:
                    ahead = steps.get(self._writers[header], 0) - _step_of(header)
                    self.saves_during_upload = max(self.saves_during_upload, ahead // SAVE_EVERY)
                self._arrived.add(header)


def find_leaks(sites: Consortium) -> dict[str, int]:
    """Return the bytes that the remaining hosts keep, by a description of where they are."""
    leaks: dict[str, int] = {}
    for lab in HOMES.values():
        leaks |= _blob_sizes(sites.heads[lab], f"{STATE}/federation/state/blobs")
    for region, head in sites.heads.items():
        if not sites.survives(head):
            continue
        report = head.json(f"{operator(region)} pool --storage")
        # Downloads and `task:` inputs belong to no task, and stay until their space is needed.
        cached = (each for each in report.get("totals", []) if each["storage_class"] == "cache")
        sizes = _blob_sizes(head, f"{DISK}/blobs")
        cached_bytes = sum(int(each.get("size_bytes", 0)) for each in cached)
        excess = sum(sizes.values()) - min(cached_bytes, _MAX_INPUT_BYTES)
        leaks[f"{sizes}, of which {region} reports {report}"] = excess
        for text in (CANARY, _IN_JOB_SOURCE):
            for path in files_with(head.path(f"{DISK}/blobs"), text):
                leaks[f"{region}: {path.name}, which contains {text}"] = _read_save(path)[1]
    for node in filter(sites.survives, sites.nodes):
        task_directories = [node.path(f"{NODE}/state/{name}") for name in ("runs", "cache")]
        for path in _files(node.path(NODE)):
            header, size = _read_save(path)
            if header or any(map(path.is_relative_to, task_directories)):
                leaks[f"{node.name}: {path.relative_to(node.path(NODE))}"] = size
    return {where: size for where, size in leaks.items() if size > 0}


def _blob_sizes(host: Host, directory: str) -> dict[str, int]:
    """Include unfinished uploads, but not the marker at the top."""
    root = host.path(directory)
    assert root.is_dir(), f"{host.name} has no {directory}"
    paths = (path for path in _files(root) if path.parent != root)
    return {f"{host.name}: {path.relative_to(root)}": _read_save(path)[1] for path in paths}
