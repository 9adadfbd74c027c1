"""Generate programs that save in different ways, kill them anywhere, and check what is restored."""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass

from hypothesis import example, given, settings
from hypothesis import strategies as st

from edge_agent.domain.file_history import Content, FileReading, ObservedFile, with_reading
from edge_agent.domain.snapshot import DirectoryState, RunEnding, SnapshotPolicy
from intertie.base.values import changed
from intertie.model.spec import FileRef
from intertie.model.task import SaveState
from tests.support.properties import examples

POLL_MS, SETTLE_MS = 200, 2_000
NAMED = ("step-{step}/{name}", "{name}_{step}_steps.bin")
LAYOUTS = (*NAMED, "{name}.bin", "{name}_{step}.bin", "v{step}/{name}")
COMPANIONS = ("config", "open-text", "open-binary", "appended", "database", "status")


@dataclass(frozen=True)
class Program:
    layout: str
    sizes: list[int]
    is_zip: bool
    renames: bool
    prunes: bool
    write_ms: int
    pause_ms: int
    compute_ms: int
    companions: list[str]

    def paths(self, step: int) -> list[str]:
        names = ("model", "optimizer", "rng")[: len(self.sizes)]
        return [self.layout.format(step=step, name=name) for name in names]


class Node:
    """A directory in virtual time, with the agent's scans of it."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.now_ms = 10_001
        self.disk: dict[str, FileReading] = {}
        self.steps: dict[str, int] = {}
        """The step that each completely written file has."""
        self.state = DirectoryState(at_ms=0)

    def write(self, path: str, size: int, **reading: object) -> None:
        entry = FileRef(path=path, size=size, mtime_ns=self.now_ms)
        plain = FileReading(entry=entry, at_ms=0, changed_ms=self.now_ms)
        self.disk[path] = changed(plain, **reading)

    def write_companions(self) -> None:
        size = self.now_ms // 10
        for name in self.program.companions:
            if name == "status" or (name == "config" and name not in self.disk):
                self.write(name, 20 + self.now_ms % 7)
            elif name == "database":
                self.write(name, 1 << 20, is_open=True, content=Content.DATABASE)
                if not self.disk.pop("database-journal", None):
                    self.write("database-journal", 512, is_open=True)
            elif name != "config":
                content = Content.OTHER if name == "open-binary" else Content.LINES
                self.write(name, size, is_open="open" in name, content=content, keeps_content=True)

    def wait(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        for poll_ms in range(self.now_ms + -self.now_ms % POLL_MS, end_ms, POLL_MS):
            self.now_ms = poll_ms
            self.write_companions()
            self.scan()
        self.now_ms = end_ms

    def scan(self) -> None:
        known = {file.path: file for file in self.state.files}
        files: list[ObservedFile] = []
        for path, reading in self.disk.items():
            file = known.pop(path, None)
            if file is None or (file.entry, file.is_open) != (reading.entry, reading.is_open):
                file = with_reading(file, changed(reading, at_ms=self.now_ms))
            files.append(file)
        deleted_ms = self.now_ms if known else self.state.deleted_ms
        self.state = DirectoryState(at_ms=self.now_ms, files=files, deleted_ms=deleted_ms)

    def save(self, step: int) -> Iterator[None]:
        """Yield within each file, and between two files."""
        program = self.program
        for number, path in enumerate(program.paths(step)):
            if number:
                self.wait(program.pause_ms)
                yield
            size, target = program.sizes[number], path + ".new" * program.renames
            self.steps.pop(target, None)
            self.write(target, size // 2, is_open=True, intact=False if program.is_zip else None)
            self.wait(program.write_ms)
            yield
            del self.disk[target]
            grew = any(file.path == path and file.is_open for file in self.state.files)
            self.write(path, size, intact=program.is_zip or None, keeps_content=grew)
            self.steps[path] = step
        if program.prunes:
            for path in set(program.paths(step - 1)) - set(program.paths(step)):
                self.disk.pop(path, None)

    def kill(self) -> RunEnding:
        end = RunEnding(at_ms=self.now_ms, code=None, signal=9)
        self.disk = {path: changed(each, is_open=False) for path, each in self.disk.items()}
        self.now_ms += 20
        self.scan()
        return end


PROGRAMS = st.builds(
    Program,
    layout=st.sampled_from(LAYOUTS),
    sizes=st.lists(st.sampled_from([300, 50_001, 9_000_001]), min_size=1, max_size=3),
    is_zip=st.booleans(),
    renames=st.booleans(),
    prunes=st.booleans(),
    write_ms=st.sampled_from([3, 450, 2_500]),
    pause_ms=st.sampled_from([1, 300, 3_000]),
    compute_ms=st.sampled_from([1_300, 4_000]),
    companions=st.lists(st.sampled_from(COMPANIONS), unique=True),
)


@settings(max_examples=examples(1_000))
@given(PROGRAMS, st.integers(1, 4), st.integers(0, 6))
def test_the_restore_has_exactly_one_complete_save(
    program: Program, saves: int, point: int
) -> None:
    node = Node(program)
    node.wait(500)
    list(node.save(1))
    node.wait(SETTLE_MS + 2 * POLL_MS)
    policy = SnapshotPolicy(settle_ms=SETTLE_MS)
    first = policy.while_running(node.state)
    assert first.is_settled, "no companion may delay a snapshot"
    policy = changed(policy, stored=[f for f in node.state.files if f.path not in first.live])
    for step in range(2, saves + 1):
        list(node.save(step))
        node.wait(program.compute_ms)
        assert policy.while_running(node.state).is_settled

    is_within = any(number == point for number, _ in enumerate(node.save(saves + 1)))
    last = saves if is_within else saves + 1
    node.wait(1)
    end = node.kill()
    marks = policy.after_exit(node.state, end)

    if marks.state is SaveState.INCOMPLETE:
        assert is_within, "a complete save was passed over"
        assert program.layout not in NAMED, "the save before it is still there"
        return
    restored = node.disk.keys() - marks.unfinished
    assert restored >= set(program.companions)
    assert all(path in restored and node.steps.get(path) == last for path in program.paths(last))
    assert restored.isdisjoint(set(program.paths(last + 1)) - set(program.paths(last)))


class OrbaxNode(Node):
    """Writes as Orbax does. The agent scans only after some operations of each save."""

    def __init__(self, directory: str, suffix: str, operation_ms: int) -> None:
        super().__init__(Program("", [], False, False, False, 0, 0, 0, []))
        self.directory = directory
        self.suffix = suffix
        self.operation_ms = operation_ms

    def scan(self) -> None:
        known = (*self.state.deleted, *self.state.files)
        super().scan()
        deleted = [changed(f, closed_ms=0) for f in known if f.path not in self.disk]
        self.state = changed(self.state, deleted=deleted)

    def files_of(self, step: int) -> set[str]:
        return {path for path in self.disk if path.startswith(f"{self.directory}{step}/")}

    def save(self, step: int) -> Iterator[None]:
        """Yield after each of 12 operations, and then commit."""
        root = f"{self.directory}{step}{self.suffix}"
        self.write(f"{root}/_CHECKPOINT_METADATA", 165)
        yield
        for size in (174, 282, 195):
            name = hashlib.sha256(f"{step} {size}".encode()).hexdigest()[:32]
            self.write(f"{root}/ocdbt.process_0/d/{name}", size // 2, is_open=True)
            yield
            self.write(f"{root}/ocdbt.process_0/d/{name}", size, keeps_content=True)
            yield
            self.write(f"{root}/ocdbt.process_0/manifest.ocdbt", size)
            yield
        self.write(f"{root}/_CHECKPOINT_METADATA", 0, is_open=True)
        yield
        self.write(f"{root}/_CHECKPOINT_METADATA", 275)
        yield
        for path in [path for path in self.disk if path.startswith(root)]:
            reading = self.disk.pop(path)
            entry = changed(reading.entry, path=path.replace(self.suffix, ""))
            self.disk[entry.path] = changed(reading, entry=entry)
        for path in self.files_of(step - 2):
            del self.disk[path]

    def run(self, step: int, scans: set[int], last: int | None = None) -> Iterator[DirectoryState]:
        """Save up to operation `last`, and yield each scan."""
        self.now_ms += 4_000
        for number, _ in enumerate(self.save(step)):
            self.now_ms += self.operation_ms
            self.write("log", self.now_ms, is_open=True, content=Content.LINES, keeps_content=True)
            if number in scans:
                self.scan()
                yield self.state
            if number == last:
                return


OPERATIONS = st.integers(0, 11)


@settings(max_examples=examples(200))
@example("", ".orbax-checkpoint-tmp", 30, None, set(), {3}, 6)
@example("", ".orbax-checkpoint-tmp", 30, None, {0}, set(), 10)
@given(
    st.sampled_from(["", "run/", "checkpoint_"]),
    st.sampled_from([".orbax-checkpoint-tmp", ".orbax-checkpoint-tmp-17", ".tmp"]),
    st.sampled_from([30, 3_000]),
    st.none() | st.sampled_from([0, 3, 11]),
    st.sets(OPERATIONS),
    st.sets(OPERATIONS),
    OPERATIONS,
)
def test_a_temporary_directory_never_costs_the_save_before_it(
    directory: str,
    suffix: str,
    operation_ms: int,
    abandoned: int | None,
    snapshots: set[int],
    scans: set[int],
    last: int,
) -> None:
    node = OrbaxNode(directory, suffix, operation_ms)
    if abandoned is not None:
        list(node.run(0, set(), abandoned))
    for step in (1, 2):
        list(node.run(step, {0}))
    node.scan()
    stored = [file for file in node.state.files if file.path != "log"]
    policy = SnapshotPolicy(settle_ms=SETTLE_MS, stored=stored)
    for state in node.run(3, snapshots):
        marks = policy.while_running(state)
        if marks.state is not SaveState.INCOMPLETE:
            others = marks.live | marks.unfinished
            policy = changed(policy, stored=[f for f in state.files if f.path not in others])
    list(node.run(4, scans, last))
    end = node.kill()
    marks = policy.after_exit(node.state, end)

    assert marks.state is not SaveState.INCOMPLETE, marks.reason
    assert marks.unfinished.isdisjoint(node.files_of(3))
