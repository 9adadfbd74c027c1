"""What a provider reports about its cluster."""

from collections.abc import Mapping
from enum import StrEnum

from intertie.base.values import Value, field


class JobState(StrEnum):
    """The state of a pilot's job. No state proves that the pilot's tasks are dead."""

    PENDING = "pending"
    RUNNING = "running"
    ENDED = "ended"


class PilotJob(Value, frozen=True, kw_only=True):
    """The job of one pilot.

    Attributes:
        name: The pilot's name, which is also the ID of its node.
        job_id: The ID by which the cluster's own tools know the job.
        detail: Why it is pending, or how it ended, with its last output if that is available.
        host: The cluster's name for the node that the job got, or empty.
    """

    name: str
    state: JobState
    job_id: str = ""
    detail: str = ""
    host: str = ""


class PilotCapacity(Value, frozen=True, kw_only=True):
    """How many pilots of the configured size a cluster can hold.

    Attributes:
        total: If it had no other jobs.
        free: In addition to its current jobs, without waiting. This is an estimate.
        hosts: The part of `total` on each node, if the provider knows its nodes.
    """

    total: int
    free: int
    hosts: Mapping[str, int] = field(default_factory=dict)


class ProviderObservation(Value, frozen=True, kw_only=True):
    """The result of one query of a provider.

    Attributes:
        jobs: None if they could not be listed.
        error: Why the cluster is unreachable or failed the check, or empty.
        submitted: The pilots that were submitted since the last observation with `jobs`.
        submit_error: Why a submission has failed since then, or empty.
    """

    jobs: tuple[PilotJob, ...] | None = None
    capacity: PilotCapacity | None = None
    error: str = ""
    submitted: tuple[str, ...] = ()
    submit_error: str = ""


class Actions(Value, frozen=True, kw_only=True):
    """How many pilots a provider must submit, and which it must cancel. `problem` is logged."""

    submit: int = 0
    cancel: tuple[str, ...] = ()
    problem: str = ""
    excluded_hosts: tuple[str, ...] = ()
