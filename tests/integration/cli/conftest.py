"""A real replica and a scripted region in a thread of their own; the command line beside them.

The command line and the client run their own event loops, as for a user, so the servers have
another one. One federation serves a module: tests tell their tasks apart by name.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import pytest

from tests.support.cli_harness import Background, Place
from tests.support.pki import federation_pki


@pytest.fixture(scope="module")
def background() -> Iterator[Background]:
    background = Background()
    yield background
    background.close()


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory, background: Background) -> Iterator[Place]:
    path = tmp_path_factory.mktemp("federation")
    pki = federation_pki(path / "pki", regions=["eu"])
    pki.directory("federation/r1", path=path / "identity-r1")
    place = Place(pki, path, background)
    place.start()
    place.attach()
    yield place
    place.stop()
    place.commands.shutdown()


@pytest.fixture
def lines_of() -> Any:
    def lines_of(text: str) -> Sequence[list[str]]:
        return [line.split() for line in text.splitlines() if line.strip()]

    return lines_of
