"""A log that ends early is reported."""

import errno
from pathlib import Path
from unittest.mock import patch

from edge_agent.node_disk.directories import RunDirectories
from edge_agent.run_files.outputs.collector import lost_log_ends
from edge_agent.supervisor.logs import LogWriter


def test_only_a_lost_end_causes_a_warning(tmp_path: Path) -> None:
    directories = RunDirectories(str(tmp_path))
    Path(directories.log("stdout")).parent.mkdir()
    writer = LogWriter(directories.log("stdout"), 100)
    writer.write(b"x" * 1_000)
    assert not lost_log_ends(directories, writer.offset)
    assert not lost_log_ends(directories, 0)

    with patch("os.write", side_effect=OSError(errno.ENOSPC, "full")):
        writer.write(b"lost")
        writer.write(b"too")  # This leaves an empty segment.
    (warning,) = lost_log_ends(directories, writer.offset)
    assert "the last 7 bytes" in warning

    writer.write(b"kept")
    writer.close()
    assert not lost_log_ends(directories, writer.offset)
