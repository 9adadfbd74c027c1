"""Which directories a new pilot removes."""

import shutil
from pathlib import Path

from edge_agent.pilot.scratch import scratch_directory


def test_only_the_files_of_this_hosts_dead_pilots_are_removed(tmp_path: Path) -> None:
    with scratch_directory(tmp_path, "pilot-live") as live:
        Path(live, "file").touch()
        shutil.copytree(live, live.replace("pilot-live", "pilot-killed"))
        remote = shutil.copytree(live, Path(live).with_suffix(".otherhost"))
        with scratch_directory(tmp_path, "pilot-new") as new:
            assert set(tmp_path.iterdir()) == {Path(live), Path(new), remote}
    assert list(tmp_path.iterdir()) == [remote]
