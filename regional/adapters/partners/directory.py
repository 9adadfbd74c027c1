"""The files of a membership in a partner, in `<state_dir>/partners/NAME`.

ca/              the region's CA in that federation; its key is created first, and never sent
identity/        the scheduler's identity, used only to dial out
operator/        an operator's identity, with which the region drains itself when it leaves
membership.json  what the partner has answered; written last, so the membership then exists
keys/            the log key, and the partner's newer keys
discarded        the region deletes the partner's data, and then this directory
"""

from dataclasses import dataclass
from pathlib import Path

import msgspec
from pydantic import ValidationError

from intertie.base import lookup
from intertie.base.removal import delete_tree
from intertie.base.values import Value
from intertie.errors import Reason, error
from intertie.identity.files import file_error, make_private_directory, read_private, write_private
from intertie.model.partners import PARTNER_NAME, Partner
from regional.adapters.membership import MembershipSettings
from regional.config import FederationSection
from serverlib.store.durable import sync_directory

PARTNERS = "partners"
_RECORD = "membership.json"
_DISCARDED = "discarded"


class PartnerRecord(Value, frozen=True, kw_only=True):
    """What the region has learned when it joined.

    Attributes:
        token_id: Of the token that it redeemed. It is no secret.
        join_endpoint: The host:port at which it renews its CA.
        grant_keys: The pinned keys, as in the section `[federation]` of the configuration.
        witnesses: Likewise.
    """

    partner: Partner
    token_id: str
    join_endpoint: str
    grant_keys: tuple[str, ...]
    witnesses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class PartnerDirectory:
    """The directory of one partner. It need not exist. All methods block."""

    state_dir: Path
    name: str

    @property
    def path(self) -> Path:
        """The directory itself."""
        return self.state_dir / PARTNERS / self.name

    @property
    def ca(self) -> Path:
        """The directory of the CA."""
        return self.path / "ca"

    @property
    def has_record(self) -> bool:
        """Whether the region has finished joining."""
        return lookup.exists(self.path / _RECORD)

    @property
    def is_discarded(self) -> bool:
        """Whether the region no longer waits for the partner, and deletes its data."""
        return lookup.exists(self.path / _DISCARDED)

    def read_record(self) -> PartnerRecord:
        """Return the record. Raises CONFIG_INVALID naming the file."""
        path = self.path / _RECORD
        try:
            return msgspec.json.decode(read_private(path), type=PartnerRecord)
        except msgspec.DecodeError:
            raise file_error(path, "is damaged", "Restore it from a backup.") from None

    def write_record(self, record: PartnerRecord) -> None:
        """Store the record durably. Raises INVALID_FIELD as `settings`."""
        self.settings(record)
        write_private(self.path / _RECORD, msgspec.json.encode(record))
        for directory in (self.path, self.path.parent, self.state_dir):
            sync_directory(directory)

    def settings(self, record: PartnerRecord) -> MembershipSettings:
        """Return the settings of the membership. Raises INVALID_FIELD for an unusable record."""
        partner = record.partner
        try:
            section = FederationSection(
                endpoints=partner.endpoints,
                grant_keys=record.grant_keys,
                witnesses=record.witnesses,
            )
        except ValidationError as exc:
            message = f"{self.name} has sent invalid settings: {exc.errors()[0]['msg']}."
            raise error(Reason.INVALID_FIELD, message) from None
        if not (section.endpoints and section.grant_keys and section.witnesses):
            raise error(Reason.INVALID_FIELD, f"{self.name} has sent no address or no keys.")
        return MembershipSettings(
            federation=self.name,
            region=partner.region,
            trust_domain=partner.trust_domain,
            directory=self.path,
            identity_path=self.path / "identity",
            targets=section.targets,
            grant_keys=section.statement_keys,
            witness_keys=section.witness_keys,
        )

    def mark_discarded(self) -> None:
        """Decide durably to delete the partner, so that a restart continues with that."""
        make_private_directory(self.path)
        write_private(self.path / _DISCARDED, b"")
        sync_directory(self.path)

    def delete(self) -> None:
        """Delete the directory. The mark goes last, so a crash revives nothing. Idempotent."""
        if not lookup.exists(self.path):
            return
        (self.path / _RECORD).unlink(missing_ok=True)
        sync_directory(self.path)
        for each in self.path.iterdir():
            if lookup.is_dir(each):
                delete_tree(each)
        delete_tree(self.path)
        sync_directory(self.path.parent)


def directory_names(state_dir: Path) -> set[str]:
    """Return the names of the partners that have a directory."""
    names = (path.name for path in lookup.entries(state_dir / PARTNERS) if lookup.is_dir(path))
    return set(filter(PARTNER_NAME.fullmatch, names))
