"""The facts that a node reports about a run. The region derives the run's outcome from them."""

from enum import StrEnum


class Evidence(StrEnum):
    """A key of `AgentRunUpdate.evidence`. Unless noted, its value is a text for users, or "1"."""

    # A live run.
    AWAITS_LAUNCH = "awaits_launch"  # It has staged, and waits for `LaunchRun`.
    HANG_TIMEOUT = "hang_timeout"
    EXITED = "exited"  # Its processes are dead, and its files are being uploaded.

    # Why it did not start.
    RESIDENCY = "residency"
    NO_SLOT = "no_slot"  # The node holds a run that the region does not count.
    STAGING = "staging"  # A fault of the node or its region.
    STAGING_SPACE = "staging_space"  # Its files did not fit on the node's disk.
    STAGING_USER = "staging_user"  # An error in the task.
    STAGING_TRANSIENT = "staging_transient"  # A source is down, or a cache is full.
    SITE_NETWORK = "site_network"  # The node's own probe could not reach a source of the run.
    BUILD_MS = "build_ms"  # With SITE_NETWORK: how long the task's code may have run in a build.
    VOLUME = "volume"  # The node found one of the run's volumes unavailable before its start.
    CONTAINER = "container"  # The runtime could not create the container of its image.
    CHECKPOINT = "checkpoint"  # No snapshot could be restored.
    INPUT = "input"  # The outputs of another task are unreachable.
    DRIVER = "driver"  # Its software cannot use the node's devices.
    RUNTIME = "runtime"  # With DRIVER. The value is the `accelerators.runtime` that it needs.
    ERRNO = "errno"  # The value is the error of exec, such as ENOENT.
    EXEC = "exec"

    # What ended it.
    STOPPED = "stopped"
    PREEMPTED = "preempted"
    SUPERSEDED = "superseded"
    TIMEOUT = "timeout"
    DEADLINE = "deadline"  # Its lease expired.
    IDLE = "idle"
    OOM = "oom"  # The value is the supervisor's `Ended.oom`.
    DISK = "disk"
    NODE_DISK = "node_disk"  # The value is a `DiskProblem` that its project did not cause.
    SELF_TEST = "self_test"  # A part of the node that it used has stopped working.
    DEVICE_MEMORY = "device_memory"
    THREADS = "threads"  # The value is the limit that it reached. It may have survived that.
    LOST = "lost"  # Its exit was not observed.
    INTERNAL = "internal"

    # What it left.
    UNKILLABLE = "unkillable"
    LEFTOVERS = "leftovers"  # Processes outlived the main one, and were killed.
    OUTPUT = "output"  # Its result is missing, incomplete or not to be trusted.
    OUTPUT_WARNING = "output_warning"
    TAIL = "tail"  # The value is a digest of the end of its log.
