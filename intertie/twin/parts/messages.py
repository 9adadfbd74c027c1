"""What stands for the messages whose bytes nobody needs here."""

from dataclasses import dataclass

from intertie.model.federation_session import Assignment
from intertie.model.spec import TaskSpec


@dataclass(frozen=True, slots=True)
class Handed:
    """An `Assign` as its receiver knows it when it has verified the grant."""

    assignment: Assignment
    spec: TaskSpec
    budget_ms: int
    grant_sha256: str
    grant: bytes
