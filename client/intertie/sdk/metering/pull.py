"""Pull a metering log, hashing each leaf and checking the root against the checkpoint.

The cursor advances only after that check, so later pulls never build on data from a faulty or
malicious server. `intertie.billing.metering.verify.verify_log` validates the records themselves.
"""

from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from intertie.billing.metering.cursor import Cursor
from intertie.billing.metering.log.trust import Trust, VerifiedCheckpoint
from intertie.billing.metering.verify import Leaf, check_head, check_root, hash_of
from intertie.errors import Reason, error
from intertie.sdk.metering.client import MeteringClient
from intertie.sdk.metering.successions import update_successions

OnPullProgress = Callable[[int, int], None]
"""Progress callback, called with (entries pulled, entries in the log)."""


class Sink(Protocol):
    """Receives the leaves of one log in order."""

    def write(self, leaves: Sequence[Leaf]) -> None:
        """Append unverified leaves."""
        ...

    def commit(self, cursor: Cursor) -> None:
        """Commit the leaves up to the cursor. Their root hash has been verified."""
        ...


@dataclass(frozen=True, slots=True)
class PullResult:
    """The result of a pull: the new cursor, its checkpoint and the number of new entries."""

    cursor: Cursor
    opened: VerifiedCheckpoint
    entries: int


async def pull_log(
    client: MeteringClient,
    cursor: Cursor,
    sink: Sink,
    trust: Trust,
    on_pulled: OnPullProgress | None = None,
    *,
    directory: Path | None = None,
) -> PullResult:
    """Pull a log from a cursor to its newest cosigned checkpoint.

    Args:
        client: The metering client.
        cursor: The position that the previous pull reached.
        sink: Receives the new leaves.
        trust: The keys that must have signed the checkpoint. Their successors count too.
        on_pulled: Progress callback.
        directory: Where to remember the successions of keys between calls. Only then does the call
            notice that a key has another successor than before.

    Raises:
        MeteringError: The checkpoint or root hash failed verification. Nothing is committed.
        IntertieError: NOT_FOUND if the log has no cosigned checkpoint.
    """
    notes = await client.checkpoints(cursor.origin)
    if len(notes) != 1:
        raise error(
            Reason.NOT_FOUND,
            f"There is no cosigned checkpoint of {cursor.origin}.",
            remedy="Wait until its region has cosigned records, or check the origin.",
        )
    # This follows the checkpoint, so that no key is newer than the successions.
    successions = await (
        update_successions(client, directory) if directory else client.successions()
    )
    opened = check_head(notes[0], successions.trust(trust), cursor)
    size = opened.checkpoint.size
    tree = cursor.range
    if size > cursor.size:
        entries = client.entries(cursor.origin, cursor.size, size)
        async with aclosing(entries) as pulling:
            async for leaves in pulling:
                tree = tree.extend(map(hash_of, leaves))
                sink.write(leaves)
                if on_pulled is not None:
                    on_pulled(tree.size, size)
    reached = check_root(Cursor(cursor.origin, tree, opened.signed), opened)
    sink.commit(reached)
    return PullResult(reached, opened, size - cursor.size)
