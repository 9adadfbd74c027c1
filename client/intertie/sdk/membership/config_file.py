"""Write and edit the TOML configuration file of a replica, region or node."""

import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from intertie.base import lookup
from intertie.formats.toml_edit import edit_toml, nest_settings
from intertie.formats.toml_file import parse_toml
from intertie.identity.files import file_error, read_public, write_private
from intertie.identity.sudo import call_as_owner, writer_path

CONFIG_FILE = "config.toml"


def write_config(path: Path, settings: Mapping[str, object]) -> None:
    """Create the file with mode 0600. Keep an existing file, because it may have been edited."""
    if lookup.exists(path):
        return
    header = "# Created by the `intertie` command. You can edit it; commands keep your changes.\n"
    write_private(path, (header + tomlkit.dumps(settings)).encode())


def read_config(path: Path) -> dict[str, Any]:
    """Return the settings of a file by their dotted names, such as `gateway.listen`.

    Raises:
        IntertieError: If the file cannot be read, or is not TOML.
    """
    return flatten_settings(_parse(path).unwrap())


def edit_config(path: Path, settings: Mapping[str, object]) -> dict[str, object]:
    """Set values by their dotted names, and return those that differed.

    The file keeps its other settings, its comments, its owner and its mode.
    """
    document = _parse(path)
    before = flatten_settings(document.unwrap())
    changes = {name: value for name, value in settings.items() if before.get(name) != value}
    if not changes:
        return changes
    rewrite_file(path, edit_toml(document.as_string(), nest_settings(changes)))
    return changes


def rewrite_file(path: Path, text: str) -> None:
    """Atomically replace the content of a file, and keep its owner, its mode and links to it."""
    call_as_owner(writer_path(path), _rewrite, path, text)


def _rewrite(path: Path, text: str) -> None:
    path = path.resolve()
    old = path.stat()
    try:
        write_private(path, text.encode())
        if os.geteuid() == 0:  # The service often runs as another user.
            os.chown(path, old.st_uid, old.st_gid)
        path.chmod(stat.S_IMODE(old.st_mode))
    except OSError as exc:
        remedy = "Run the command as the owner of the directory, on a disk with free space."
        raise file_error(path, f"cannot be written: {exc.strerror}", remedy) from None


def describe_changes(path: Path, changes: Mapping[str, object]) -> list[str]:
    """Return a line for the user about each result of `edit_config`."""
    return [
        f"set {name} = {tomlkit.item(value).as_string()} in {path}"
        for name, value in changes.items()
    ]


def _parse(path: Path) -> tomlkit.TOMLDocument:
    try:
        return tomlkit.parse(parse_toml(call_as_owner(path, read_public, path), str(path))[0])
    except TOMLKitError as exc:
        raise file_error(path, f"is not valid TOML: {exc}", "Fix that line.") from None


def flatten_settings(table: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the settings of nested tables by their dotted names."""
    flat: dict[str, Any] = {}
    for key, value in table.items():
        if isinstance(value, dict):
            flat |= flatten_settings(value, f"{prefix}{key}.")
        else:
            flat[prefix + key] = value
    return flat
