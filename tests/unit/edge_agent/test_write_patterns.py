"""Generate programs that save in different ways, kill them anywhere, and check what is restored."""

from collections.abc import Iterator
from dataclasses import dataclass

from hypothesis import given, settings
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
