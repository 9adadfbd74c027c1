"""Staging steps: work that must be finished on the node before a run can start.

A step pulls an image, builds a Python environment, downloads inputs or fetches secrets. It
describes what it made in a `Prepared` value. The stager stores that value in the run's directory,
so the task driver can read it even after a restart of the agent.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from dataclasses import field as dataclass_field
from pathlib import Path
from typing import Protocol

import msgspec

from edge_agent.devices.cdi import ContainerEdits
from edge_agent.node_disk.directories import RunDirectories
from edge_agent.node_disk.progress import ProgressSink
from edge_agent.supervisor.container.layers import Layers
from intertie.base.values import Value, field
from intertie.model.spec import FileRef
from serverlib.model.agent_session import StartRun


class Mount(Value, frozen=True, kw_only=True):
    """A host file or directory that the run can use. `target` is its path inside the sandbox."""

    source: str
    target: str
    writable: bool = False
    upper: str = ""
    """With this directory, the run may write to a read-only mount. The changes go there."""
    is_external: bool = False
    """`source` is a real path of the operator. It can hang, so the agent must not access it."""


class BucketMount(Value, frozen=True, kw_only=True):
    """`BUCKET/PREFIX` at `target`. Objects newer than `as_of`, an HTTP date, cannot be read."""

    target: str
    prefix: str
    region: str
    as_of: str


class Image(Value, frozen=True, kw_only=True):
    """An unpacked image and its configuration (OCI Image Format Specification, config.md)."""

    digest: str
    rootfs: Layers
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    env: Mapping[str, str] = field(default_factory=dict)
    user: str = ""
    working_dir: str = ""
    stop_signal: int = 0
    has_owners: bool = False
    """Whether its files have their own owners, so that it runs with a range of user IDs."""


class Prepared(Value, frozen=True, kw_only=True):
    """What the staging steps add to a run. `path` has the directories that go first in PATH."""

    image: Image | None = None
    layer: str = ""
    """The ID of the layer of `run.build`, which is the image's topmost. Each build has its own."""
    device_edits: tuple[ContainerEdits, ...] = ()
    mounts: tuple[Mount, ...] = ()
    buckets: tuple[BucketMount, ...] = ()
    """Each replaces the source of one of the `mounts`."""
    caches: tuple[tuple[str, ...], ...] = ()
    """For each entry of `run.caches`, the directories that the node has, topmost first."""
    env: Mapping[str, str] = field(default_factory=dict)
    path: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    """The packages of `run.python` that reveal a runtime, as `NAME-VERSION`."""
    has_activation_scripts: bool = False
    """Whether its conda environment has scripts that must run before each command."""
    warnings: str = ""
    """Lines that start the run's standard error."""

    def write(self, directories: RunDirectories) -> None:
        """Save the staging results in the run's directory, in a file only the agent can use."""
        Path(directories.prepared).write_bytes(msgspec.json.encode(self))

    @classmethod
    def read(cls, directories: RunDirectories) -> Prepared:
        """Return the stored value, or an empty one if the run needed no staging."""
        try:
            return msgspec.json.decode(Path(directories.prepared).read_bytes(), type=cls)
        except FileNotFoundError:
            return cls()


@dataclass(frozen=True, slots=True, kw_only=True)
class StagingContext:
    """The run that is being staged. `uid` is None if runs use the agent's user."""

    command: StartRun
    directories: RunDirectories
    uid: int | None
    progress: ProgressSink
    """Reports the current activity to the user. It is cheap and thread-safe, and only some calls
    reach the user. The text must not include a secret. A region that stores the payload withholds
    all texts that it does not know from the federation."""
    pin_image: Callable[[str], None] = lambda _: None
    """Reports the digest of the run's image, which all other ranks and attempts then use."""
    inputs_staged: Callable[[], Awaitable[object]] = lambda: asyncio.sleep(0)
    """Waits until the inputs are in the work directory. Other steps write there only then."""
    timed_out: asyncio.Event = dataclass_field(default_factory=asyncio.Event)
    """Set before the steps are cancelled, if the reason is the run's timeout."""
    upload: Sequence[FileRef] = ()
    """The entries of the run's own files."""
    secrets: Mapping[str, str] = dataclass_field(default_factory=dict, repr=False)
    """The values of `run.secrets` by name. Keep them in memory: never put one in `Prepared`, a
    file or a command line. The stager masks them in the messages of errors that a step raises."""
    fetch_rates: dict[str, int] = dataclass_field(default_factory=dict)
    """The steps add the `measured_rate` of each download from a server, by the input's field."""
    pins: dict[str, str] = dataclass_field(default_factory=dict)
    """The steps add the version that they have staged for each field that can change. They must
    stage those of `command.pins`, or fail."""


class DriverMismatchError(Exception):
    """The run's software cannot use its devices. It needs this `accelerators.runtime`."""

    def __init__(self, message: str, runtime: str) -> None:
        super().__init__(message)
        self.runtime = runtime


class StagingStep(Protocol):
    """One part of staging. The steps start after the run's own files are in place."""

    async def prepare(self, run: StagingContext, prepared: Prepared) -> Prepared:
        """Return `prepared` with this step's additions. It may be cancelled or repeated.

        Raises:
            IntertieError: The run cannot start, and the user sees the message. A `CallerError`
                (NOT_FOUND, PERMISSION_DENIED, INVALID_FIELD) fails the task at once. Any other,
                such as UNREACHABLE, causes another attempt. Neither counts against the node.
            DriverMismatchError: The task is routed again, without using an attempt.
            OSError: The node is broken. This causes another attempt and counts against the node.
        """
        ...
