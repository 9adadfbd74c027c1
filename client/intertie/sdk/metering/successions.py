"""Keep the successions of pinned keys in the file `key.successions` beside them.

Pinned files never change. The file beside them is the verifier's memory: it lets the verifier work
offline, and shows a second successor of a key even if the first one is later withheld.
"""

from pathlib import Path

from intertie.base import lookup
from intertie.billing.metering.succession import (
    Successions,
    decode_statements,
    encode_statements,
)
from intertie.identity.files import write_private
from intertie.sdk.metering.client import MeteringClient
from intertie.sdk.metering.directory import read_saved

SUCCESSIONS = "key.successions"


def read_statements(path: Path) -> list[str]:
    """Return the statements of a file, unverified. Raises IntertieError if it cannot be read."""
    return decode_statements(read_saved(path), str(path))


def saved_successions(directory: Path) -> Successions:
    """Return the saved key successions. They were verified when `update_successions` saved them."""
    path = directory / SUCCESSIONS
    return Successions.restore(read_statements(path) if lookup.exists(path) else ())


async def update_successions(client: MeteringClient, directory: Path) -> Successions:
    """Fetch new statements, save them in the directory of the pinned files, and return all."""
    saved = saved_successions(directory)
    successions = await client.successions(saved)
    if successions.accepted != saved.accepted:
        write_private(directory / SUCCESSIONS, encode_statements(successions.texts))
    return successions
