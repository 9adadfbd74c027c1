"""Choose the sandbox settings of a development cluster, and pass on the user's own settings."""

import configparser
import os
import re
import sys
import tomllib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import getproxies

from intertie.errors import IntertieError
from serverlib.model.egress import parse_egress_rule
from serverlib.setup.selftest import host_problems
from serverlib.setup.site_network import proxy_settings

_PASSED = re.compile(
    r"(PIP|UV)_((EXTRA_)?INDEX(_URL)?|DEFAULT_INDEX|FIND_LINKS|NO_INDEX|(TRUSTED|INSECURE)_HOST)"
    r"|PIP_(CERT|DEFAULT_TIMEOUT)|UV_(HTTP_TIMEOUT|NATIVE_TLS|PYTHON_INSTALL_MIRROR)"
    r"|(HF|MODELSCOPE)_ENDPOINT|HF_HUB_(\w+_TIMEOUT|DISABLE_\w+)|(CONDA|MAMBA)_CHANNEL_ALIAS"
    r"|SSL_CERT_(FILE|DIR)|(REQUESTS|CURL|AWS)_CA_BUNDLE|GIT_SSL_CAINFO|NODE_EXTRA_CA_CERTS"
)
"""Tokens are absent, because `submit --secret` delivers them to one task. So are cache paths."""
_PIP_OPTIONS = ("index-url", "extra-index-url", "find-links", "trusted-host", "cert")


def settings(
    allow_egress: Sequence[str], host_paths: Sequence[str]
) -> dict[str, str | bool | list[str] | dict[str, str]]:
    """Return an agent's `[sandbox]` table. The arguments are the user's additions."""
    env = _pip_configuration() | _uv_configuration()
    env |= {name: value for name, value in os.environ.items() if _PASSED.fullmatch(name) and value}
    if bundle := env.get("PIP_CERT") or env.get("REQUESTS_CA_BUNDLE"):
        env.setdefault("SSL_CERT_FILE", bundle)  # uv reads only this variable.
    values = [word for value in env.values() for word in re.split(r"[\s,]+", value)]
    paths = [word.removeprefix("file://") for word in values]
    paths += list(_package_directories(paths))
    paths = [path for path in paths if path.startswith("/") and os.access(path, os.F_OK)]
    return {
        "network": "host" if host_problems()["network"] else "filtered",
        "veth": False,  # It would change the firewall and sysctls of the user's machine.
        "gang_host_network": True,
        "guests_without_sandbox": True,
        "allow_egress": [*sorted(set(_servers(values))), *allow_egress],
        "host_paths": [*sorted(set(paths)), *host_paths],
        "env": env,
    }


def network() -> dict[str, Any]:
    """Return an agent's `[network]` table. The tasks are the user's own, so they may name hosts."""
    if not getproxies().keys() & {"http", "https"}:  # `grpc_proxy` alone is not meant for tasks.
        return {}
    try:
        table = proxy_settings()
    except IntertieError as exc:
        sys.stderr.write(f"warning: tasks get no proxy: {exc.message}\n")
        return {}
    return table and table | {"trust_proxy_dns": True}


def _servers(urls: Sequence[str]) -> Iterator[str]:
    """Yield an egress rule for each URL, because an index often has a private address."""
    for text in urls:
        with suppress(ValueError):
            url = urlsplit(re.sub(r"^[\w-]+=", "", text))  # uv allows NAME=URL
            if url.hostname:
                host = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
                rule = f"{host}:{url.port or (443 if url.scheme == 'https' else 80)}"
                parse_egress_rule(rule)
                yield rule


def _package_directories(paths: Sequence[str]) -> Iterator[str]:
    """Yield the directories to which the pages of a local index usually link."""
    for index in map(Path, paths):
        if index.name == "simple":
            yield from (str(index.with_name(name)) for name in ("files", "packages"))


def _in_home(path: str) -> str:
    return os.path.expanduser(f"~/{path}")  # noqa: PTH111 - pathlib raises if there is no home


def _configuration_directories() -> list[Path]:
    """Return the XDG configuration directories, with the one that takes precedence last."""
    system = (os.environ.get("XDG_CONFIG_DIRS") or "/etc/xdg").split(":")
    user = os.environ.get("XDG_CONFIG_HOME") or _in_home(".config")
    return [Path(directory) for directory in (*reversed(system), user)]


def _pip_configuration() -> dict[str, str]:
    """Return the index settings of pip's configuration files as variables."""
    *system, user = (directory / "pip" / "pip.conf" for directory in _configuration_directories())
    files: list[str | Path] = [*system, "/etc/pip.conf", _in_home(".pip/pip.conf"), user]
    files += [Path(sys.prefix, "pip.conf"), os.environ.get("PIP_CONFIG_FILE", "")]
    parser = configparser.RawConfigParser()
    with suppress(configparser.Error, UnicodeError):
        parser.read(files)
    return {
        f"PIP_{option.upper().replace('-', '_')}": " ".join(value.split())
        for section in ("global", "install")
        for option in _PIP_OPTIONS
        if (value := parser.get(section, option, fallback=""))
    }


def _uv_configuration() -> dict[str, str]:
    """Return the index settings of uv's system and user configuration files as variables."""
    options: dict[str, Any] = {}
    for directory in (Path("/etc"), *_configuration_directories()):
        with suppress(OSError, ValueError):
            options |= tomllib.loads((directory / "uv" / "uv.toml").read_text(encoding="utf-8"))
    options |= options.get("pip", {})
    indexes = [index for index in options.get("index", ()) if not index.get("explicit")]
    values = {
        "UV_INDEX_URL": options.get("index-url", ""),
        "UV_EXTRA_INDEX_URL": " ".join(options.get("extra-index-url", ())),
        "UV_DEFAULT_INDEX": next((index["url"] for index in indexes if index.get("default")), ""),
        "UV_INDEX": " ".join(index["url"] for index in indexes if not index.get("default")),
        "UV_FIND_LINKS": ",".join(options.get("find-links", ())),
    }
    return {name: value for name, value in values.items() if value}
