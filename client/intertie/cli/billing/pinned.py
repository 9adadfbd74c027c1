"""Read pinned keys for an offline check, and follow their successions."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from intertie.base import lookup
from intertie.billing.metering.dsse import StatementKey
from intertie.billing.metering.log.trust import Trust, parse_trust
from intertie.billing.metering.succession import Successions
from intertie.cli.clients import open_client
from intertie.errors import IntertieError
from intertie.sdk.metering.directory import read_saved
from intertie.sdk.metering.grants import read_keys
from intertie.sdk.metering.successions import SUCCESSIONS, read_statements

SuccessionsFile = Annotated[
    Path | None,
    typer.Option(
        "--successions",
        metavar="FILE",
        help="Signed successors of the trusted keys. Default: key.successions of the logs.",
    ),
]
RootFile = Annotated[
    Path | None,
    typer.Option(
        "--root",
        metavar="FILE",
        help="The root CA's trust.pem, for keys that it has replaced. Default: your context's.",
    ),
]


@dataclass(frozen=True, slots=True)
class PinnedKeys:
    """Follows the statements beside a pinned file, and those that come with the documents.

    Each replacement is checked against the root CA, wherever its file is. An auditor may receive
    the whole directory from someone else, and can compare only the fingerprints of the keys.

    Attributes:
        ctx: Selects the context whose root CA is the default.
        logs: The directory of the logs, if any.
        successions: Another file of statements, if any.
        root: The certificates of the root CA, if given.
    """

    ctx: typer.Context
    logs: Path | None = None
    successions: Path | None = None
    root: Path | None = None

    def trust(self, path: Path) -> Trust:
        """Read a trust file. Raises MeteringError if a key has two successors."""
        return self._known(path).trust(parse_trust(read_saved(path).decode()))

    def grant_keys(self, path: Path) -> tuple[StatementKey, ...]:
        """Read a `grant.keys` file. Raises MeteringError if a key has two successors."""
        return self._known(path).statement_keys(read_keys(path))

    def _known(self, pinned: Path) -> Successions:
        texts = read_statements(self.successions) if self.successions else []
        for directory in dict.fromkeys((pinned.parent, self.logs or pinned.parent)):
            if lookup.exists(directory / SUCCESSIONS):
                texts += read_statements(directory / SUCCESSIONS)
        known = Successions().extended(texts, b"")
        return Successions().extended(texts, self._roots_pem()) if known.unverified else known

    def _roots_pem(self) -> bytes:
        if self.root is not None:
            return read_saved(self.root)
        try:
            return open_client(self.ctx).connection.identity.current.trust_pem
        except IntertieError:
            return b""  # An auditor may have no context. Following the keys then asks for --root.
