"""The size of a saved home decides how much disk its next start reserves."""

import os
from pathlib import Path

import pytest

from edge_agent.staging.home_reader import HomeReader
from intertie.tree.reader import TreeReader


@pytest.mark.parametrize(("size", "blocks"), [(0, 1), (1, 1), (4096, 1), (4097, 2)])
def test_small_files_count_with_their_disk_space(tmp_path: Path, size: int, blocks: int) -> None:
    for name in range(10):
        (tmp_path / str(name)).write_bytes(b"x" * size)
    reader = HomeReader(TreeReader(tmp_path, os.geteuid()), 1 << 20)
    list(reader.entries(0, is_urgent=True))
    assert reader.size == 10 * blocks * 4096
