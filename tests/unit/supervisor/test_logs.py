"""Task logs: the size limit, absolute offsets and segment rotation."""

from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from edge_agent.supervisor.logs import Chunk, LogReader, LogWriter


def pattern(length: int) -> bytes:
    return bytes(i * 31 % 251 for i in range(length))


@settings(max_examples=60, deadline=None)
@given(
    cap=st.integers(8, 300),
    sizes=st.lists(st.integers(1, 200), max_size=20),
    offset=st.integers(0, 2_000),
    limit=st.integers(1, 500),
)
def test_reads_match_writes_within_size_limit(
    cap: int, sizes: list[int], offset: int, limit: int
) -> None:
    with TemporaryDirectory() as directory:
        base = f"{directory}/out"
        writer, reader = LogWriter(base, cap), LogReader(base)
        whole = pattern(sum(sizes))
        for size in sizes:
            writer.write(whole[writer.offset : writer.offset + size])
            assert sum(segment.size for segment in reader.segments()) <= cap
        writer.close()
        assert writer.offset == len(whole) == reader.end()
        chunk = reader.read(offset, limit)
        assert chunk.data == whole[chunk.offset : chunk.next_offset]
        assert chunk.offset >= offset
        assert chunk.data or offset >= len(whole)
        head = reader.read(0, cap // 4)
        assert head == Chunk(0, whole[: cap // 4])
        newest = min(len(whole), cap * 3 // 8)
        start = len(whole) - newest
        assert reader.read(start, newest) == Chunk(start, whole[start:])


def test_following_reader_never_repeats_bytes(
    tmp_path: Path,
) -> None:
    base = str(tmp_path / "out")
    writer, reader = LogWriter(base, 100), LogReader(base)
    whole, at, seen = pattern(1000), 0, bytearray(1000)
    for start in range(0, 1000, 40):
        writer.write(whole[start : start + 40])
        while (chunk := reader.read(at, 16)).data:
            assert chunk.offset >= at
            seen[chunk.offset : chunk.next_offset] = chunk.data
            at = chunk.next_offset
    assert at == 1000
    writer.close()


def test_full_disk_drops_bytes_but_keeps_offsets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    base = str(tmp_path / "out")
    writer = LogWriter(base, 1000)
    writer.write(b"kept")
    with monkeypatch.context() as patch:
        patch.setattr("os.write", lambda *_: (_ for _ in ()).throw(OSError(28, "full")))
        writer.write(b"lost")
    writer.write(b"kept again")
    writer.close()
    reader = LogReader(base)
    assert reader.read(0, 100) == Chunk(0, b"kept")
    assert reader.read(4, 100) == Chunk(8, b"kept again")


def test_missing_stream_is_empty(tmp_path: Path) -> None:
    assert LogReader(str(tmp_path / "no" / "out")).read(7, 10) == Chunk(7, b"")
    assert LogReader(str(tmp_path / "out")).end() == 0


def test_unrelated_files_are_ignored(tmp_path: Path) -> None:
    writer = LogWriter(str(tmp_path / "out"), 100)
    writer.write(b"mine")
    writer.close()
    (tmp_path / "out.txt").write_text("x")
    (tmp_path / ("output." + "0" * 20)).write_text("x")
    assert len(LogReader(str(tmp_path / "out")).segments()) == 1


def test_existing_log_is_not_overwritten(tmp_path: Path) -> None:
    writer = LogWriter(str(tmp_path / "out"), 100)
    writer.write(b"x")
    writer.close()
    with pytest.raises(FileExistsError):
        LogWriter(str(tmp_path / "out"), 100)


def test_empty_stream_creates_no_file_and_missing_directory_fails(tmp_path: Path) -> None:
    LogWriter(str(tmp_path / "out"), 100).close()
    assert list(tmp_path.iterdir()) == []
    with pytest.raises(FileNotFoundError):
        LogWriter(str(tmp_path / "missing" / "out"), 100)
