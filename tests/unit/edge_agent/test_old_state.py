"""The agent refuses a state directory from Intertie 0.1, which had other subdirectories."""

from pathlib import Path

import pytest

from edge_agent.run_files.directories import Directories
from intertie.errors import IntertieError, Reason


def test_state_directory_of_intertie_0_1_is_refused_and_left_unchanged(tmp_path: Path) -> None:
    (tmp_path / "link").mkdir()
    (tmp_path / "link" / "journal").touch()

    with pytest.raises(IntertieError) as caught:
        Directories(tmp_path, None).prepare()

    assert caught.value.reason is Reason.STATE_DIR_OLDER
    assert str(tmp_path) in caught.value.message
    assert [path.name for path in tmp_path.iterdir()] == ["link"]
