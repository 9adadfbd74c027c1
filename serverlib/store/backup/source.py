"""Find the files that make up a server, from its configuration."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from intertie.base import lookup
from intertie.billing.metering.dsse import StatementSigner
from intertie.formats.toml_edit import edit_toml
from intertie.identity.files import file_error, read_private
from intertie.identity.sudo import ServerUser
from serverlib.config import INSTALLERS_DIRECTORY, BackupSection, EtcdSection, ServiceSettings
from serverlib.store.backup.archive import CONFIG, STATE, BackupOwner

USER_IDENTITIES = {"federation": "admin", "regional": "operator"}
"""The directory next to the configuration in which `init` and `join` put the first identity."""
BLOBS_NOTE = "blobs (inputs, outputs, logs and checkpoints)"
ROOT_CA_NOTE = "the root CA, which belongs offline"
_DIRECTORIES = {
    "state_dir": STATE,
    "identity_dir": "identity",
    "keys_dir": "keys",
    "enrollment.ca_dir": "ca",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupSource:
    """What to back up. It can be pickled, and needs no code of the service.

    Attributes:
        paths: The files and directories, by their path in the backup.
        settings: For each setting that names one of them, that path.
        pruned: Directories below the state directory that are not saved.
        left_out: What the server uses but the backup lacks, as phrases for the operator.
        config_file: Its configuration. Whoever controls this file has chosen all other paths.
    """

    owner: BackupOwner
    config_text: str
    store_url: str
    etcd: EtcdSection
    options: BackupSection
    paths: Mapping[str, Path]
    settings: Mapping[str, str]
    pruned: frozenset[Path]
    left_out: tuple[str, ...]
    config_file: Path | None

    def user_of(self, *paths: Path) -> ServerUser:
        """Return the user with whose rights the server's `paths` are read."""
        return ServerUser(self.config_file or paths[0], *paths)


def find_source(config: ServiceSettings) -> BackupSource:
    """Describe the backup of a server. Raises CONFIG_INVALID if a key directory is missing."""
    owner = owner_of(config)
    home = config.loaded_from.file and config.loaded_from.file.absolute().parent
    paths: dict[str, Path] = {}
    settings: dict[str, str] = {}
    left_out = [f"{BLOBS_NOTE} in {config.blobs_url}"]
    named = dict(named_paths(config)) | {"identity_dir": config.identity_path}
    for setting, given in named.items():
        path = given.absolute()
        if setting in _DIRECTORIES:
            if setting != "state_dir" and not lookup.is_dir(path):
                raise file_error(path, "is not a directory", f"Check the setting {setting}.")
            name = _DIRECTORIES[setting]
        elif lookup.is_file(path):
            is_at_home = path.parent == home and path.suffix and path.name != CONFIG
            name = path.name if is_at_home else f"files/{setting}/{path.name}"
        else:
            left_out.append(f"{path} ({setting}), which is not a file on this host")
            continue
        paths[name] = path
        settings[setting] = name
    user = USER_IDENTITIES[owner.service]
    if home and lookup.is_file(home / user / "key.pem"):
        paths[user] = home / user
    if archive := getattr(config, "archive", None) and vars(config)["archive"].url:
        left_out.append(f"the archive of closed billing periods in {archive}")
    if owner.service == "federation":
        left_out.append(ROOT_CA_NOTE)
    state = paths[STATE]
    elsewhere = (config.blobs_url, config.uploads_path, config.backup.url, archive or "")
    pruned = {state / name for name in ("blobs", "proxy", INSTALLERS_DIRECTORY)}
    pruned |= {Path(each) for each in elsewhere if each}
    return BackupSource(
        owner=owner,
        config_text=edit_toml(config.loaded_from.text, config.loaded_from.values),
        store_url=config.store_url,
        etcd=getattr(config, "etcd", EtcdSection()),
        options=config.backup,
        paths=paths,
        settings=settings,
        pruned=frozenset(path.resolve() for path in (*pruned, *paths.values())),
        left_out=tuple(left_out),
        config_file=config.loaded_from.file,
    )


def owner_of(config: ServiceSettings) -> BackupOwner:
    """Identify the server of a federation's or a region's configuration."""
    settings: Any = config
    if hasattr(config, "region"):
        grant_key = next(iter(settings.federation.grant_keys), "")
        return BackupOwner("regional", settings.region, settings.trust_domain, grant_key[:8])
    path = settings.keys / "grant.key"
    try:
        with ServerUser(config.loaded_from.file or path.parent, path.parent) as user:
            seed = bytes.fromhex(user.call(read_private, path).decode())
        signer = StatementSigner.from_seed(seed)
    except ValueError:
        raise file_error(path, "holds no key", "Restore it from a backup.") from None
    grant_key = signer.key.public.hex()
    return BackupOwner("federation", settings.replica, settings.trust_domain, grant_key[:8])


def named_paths(
    section: BaseModel | Mapping[str, Any], prefix: str = ""
) -> Iterator[tuple[str, Path]]:
    """Yield every setting of type Path, so that a new one is backed up without a change here."""
    values = vars(section) if isinstance(section, BaseModel) else section
    for name, value in values.items():
        if isinstance(value, Path):
            yield prefix + name, value
        elif isinstance(value, BaseModel | Mapping):
            yield from named_paths(value, f"{prefix}{name}.")
