"""What an error of PostgreSQL means: the world's fault (typed) or our own bug (let through).

By SQLSTATE (PostgreSQL's appendix A), never by message: messages are translated.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from asyncpg.exceptions import DataError, InterfaceError, InternalClientError, PostgresError

from intertie.ports import StoreUnavailableError

# Lost or refused connections; a standby that was a primary; passwords and rights that changed;
# rollbacks by the server; no room, no memory, no connection left; locks; shutdown and cancel;
# errors of its system; corruption.
_WORLD = ("08", "25006", "28", "3D", "40", "42501", "53", "55", "57", "58", "F0", "XX")
# Another try may pass at once: the connection had died while it was idle (a restart, a failover),
# or the server chose our transaction to end a deadlock.
_PASSING = ("08", "25006", "40", "57P01", "57P02")


class ClaimTakenError(Exception):
    """Some claim is taken. Roll back, then look which: the transaction is spoilt."""


class LostError(StoreUnavailableError):
    """The connection was lost or the transaction rolled back: another try may pass at once."""


class UnknownOutcomeError(StoreUnavailableError):
    """COMMIT was sent and not answered: only the store knows whether it holds."""


@contextmanager
def translated(place: str) -> Iterator[None]:
    """Turn whatever keeps the server from doing its work into the port's error."""
    try:
        yield
    except DataError:
        raise
    except (InterfaceError, InternalClientError, ConnectionError) as lost:
        raise LostError(f"{place}: {lost}") from lost
    except PostgresError as refusal:
        code = refusal.sqlstate or ""
        if not code.startswith(_WORLD):
            raise
        kind = LostError if code.startswith(_PASSING) else StoreUnavailableError
        raise kind(f"{place}: {refusal} ({code})") from refusal
    except TimeoutError as late:
        raise StoreUnavailableError(f"{place}: no answer in time") from late
    except OSError as refusal:
        raise StoreUnavailableError(f"{place}: {refusal}") from refusal
