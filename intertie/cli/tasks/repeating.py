"""A submission whose answer was lost is repeated under its request_id (AIP-155)."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated
from uuid import UUID, uuid5

import typer

from intertie.cli.printing import notice
from intertie.clock import SystemIds
from intertie.errors import InfrastructureError

RequestId = Annotated[
    UUID | None,
    typer.Option("--request-id", help="A UUID: repeated with it, nothing is submitted twice."),
]


def new_request_id() -> UUID:
    """For a submission that names none."""
    return UUID(SystemIds().uuid7())


def following(first: UUID, count: int) -> list[str]:
    """So many more, the same each time. They begin alike, so a store keeps them side by side."""
    ends = (uuid5(first, str(n)).bytes[8:] for n in range(count))
    return [str(UUID(bytes=first.bytes[:8] + end)) for end in ends]


@contextmanager
def repeatable(request_id: UUID) -> Iterator[None]:
    """Say how to repeat what ends in here without an answer."""
    try:
        yield
    except (InfrastructureError, asyncio.CancelledError):
        notice(f"it may have been submitted: repeat it safely with --request-id {request_id}")
        raise
