"""What the agent tells the helper, and what the helper reports."""

from collections.abc import Sequence
from typing import NamedTuple

SETTINGS_VARIABLE = "INTERTIE_SHARING"
STATUS_BYTES = 4096
SETUP_ENDED = "/.intertie-setup-ended"
"""A resumed rank looks up this name in a shared directory when its `run.setup` has ended.

No such file exists. Rank 0 restores its snapshot when all ranks have asked, and only then answers.
So the snapshot replaces what any setup has written, and no command sees the directory before that.
"""


class SharingSettings(NamedTuple):
    """The JSON array in `SETTINGS_VARIABLE`."""

    rank: int
    nodes: int
    directories: Sequence[str]
    """The paths that the task sees. The server has them at the same paths."""
    program: str
    """The path of sftp-server for rank 0, and of sshfs for any other."""
    identity_pem: str
    """The key and the certificate that all ranks of this placement have."""
    owner: int
    """The task's user and group, as the launcher that mounts the directories knows them."""


class SharingStatus(NamedTuple):
    """The JSON array in the helper's status file, padded to `STATUS_BYTES`."""

    is_saving: bool = False
    """Whether this rank is writing a shared file, other than by appending to it."""
    outlives_command: bool = False
    warning: str = ""
    """Never set. The fields keep their positions, because a helper outlives its agent."""
    is_cut_off: bool = False
    """Whether a request to rank 0 is lost, or has had no reply since the previous report."""
    have_setups_ended: bool = False
    """On rank 0: whether all other ranks have looked up `SETUP_ENDED`."""
    has_unfinished_rank: bool = False
    """On rank 0: whether another rank has left without having succeeded."""
