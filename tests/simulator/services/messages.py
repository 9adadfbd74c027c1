"""Decoded forms of messages, used so that the simulator can skip serialization."""

from dataclasses import dataclass

from intertie.model.spec import TaskSpec
from serverlib.model.federation_session import Assignment


@dataclass(frozen=True, slots=True)
class VerifiedAssignment:
    """An `Assign` message after the region has decoded it and verified its grant."""

    assignment: Assignment
    spec: TaskSpec
    budget_ms: int
    grant_sha256: str
    grant: bytes
