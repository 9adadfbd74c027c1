"""Output keeps its bytes, order and times from the supervisor's files to a reader's chunks."""

import random
from contextlib import closing
from itertools import count
from pathlib import Path

import pytest

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.outputs.log_blocks import LogBlockReader
from intertie.model.task_logs import COMBINED, LogBlock, LogPosition, decode_spans, spans_of
from regional.logs.segments import StreamView
from tests.support.node_logs import LogFiles

NOW_MS = 1 << 40


def transfer(
    path: Path, cap_bytes: int, *, has_index: bool = True
) -> tuple[list[tuple[int, bool, int]], list[LogBlock]]:
    """Return the time, stream and value of each written byte, and what a slow reader has got."""
    rng, directories = random.Random(1), RunDirectories(str(path))
    reader = LogBlockReader(directories)
    written: list[tuple[int, bool, int]] = []
    blocks = [LogBlock()]
    with closing(LogFiles(directories, count(1).__next__, cap_bytes)) as files:
        if not has_index:
            files.stdout.on_write = files.stderr.on_write = None
        for time_ms in range(1, 3_001):
            is_stderr = rng.random() < 0.2
            data = rng.randbytes(rng.randint(1, 20))
            (files.stderr if is_stderr else files.stdout).write(data)
            written += [(time_ms, is_stderr, byte) for byte in data]
            if rng.random() < 0.003:
                blocks.append(reader.read(blocks[-1].end, NOW_MS))
    while (block := reader.read(blocks[-1].end, NOW_MS)).size:
        blocks.append(block)
    assert reader.read(LogPosition(), NOW_MS).start == LogPosition(), "it can begin again"
    return written, blocks


def test_each_byte_keeps_its_time_and_stream(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("edge_agent.run_files.outputs.log_blocks.MAX_BLOCK_BYTES", 1_000)
    written, blocks = transfer(tmp_path, 1 << 20)
    read: list[tuple[int, bool, int]] = []
    for view in (StreamView(block, COMBINED) for block in blocks):
        while (part := view.read(len(read), 0, 37)).data:
            data = iter(part.data)
            for time_ms, size, is_stderr in decode_spans(part.spans, len(part.data)):
                read += [(time_ms, is_stderr, next(data)) for _ in range(size)]
    assert read == written


@pytest.mark.parametrize("has_index", [True, False])
def test_a_flood_leaves_gaps_at_exact_offsets(tmp_path: Path, has_index: bool) -> None:
    written, blocks = transfer(tmp_path, 1_001, has_index=has_index)
    stdout = bytes(byte for _, is_stderr, byte in written if not is_stderr)
    stderr = bytes(byte for _, is_stderr, byte in written if is_stderr)
    for block in blocks:
        assert block.stdout == stdout[block.start.stdout : block.end.stdout]
        assert block.stderr == stderr[block.start.stderr : block.end.stderr]
    assert blocks[-1].end == LogPosition(len(stdout), len(stderr))
    assert sum(size for block in blocks for _, size, _ in spans_of(block)) < len(written)
