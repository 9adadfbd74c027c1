"""The list of what a bundle contains."""

from typing import NamedTuple


class Component(NamedTuple):
    """An entry of `components.json`."""

    name: str
    version: str
    licence: str
    source: str
    """Where its source code, or the recipe that names it, is published."""
    licence_files: str
    """Relative to the version's directory."""
    built_using: str = ""
    """The Debian source packages that are linked into it statically."""
