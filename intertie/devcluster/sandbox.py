"""Choose the sandbox settings of a development cluster, and pass on the user's own settings."""

import configparser
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from intertie.model.egress import parse_egress_rule
from intertie.sdk.membership.sandbox_probe import sandbox_problems

_PASSED = re.compile(
    r"(PIP|UV)_((EXTRA_)?INDEX(_URL)?|DEFAULT_INDEX|FIND_LINKS|NO_INDEX|(TRUSTED|INSECURE)_HOST)"
    r"|PIP_(CERT|DEFAULT_TIMEOUT)|UV_(HTTP_TIMEOUT|NATIVE_TLS|PYTHON_INSTALL_MIRROR)"
    r"|HF_ENDPOINT|HF_HUB_(\w+_TIMEOUT|DISABLE_\w+)"
    r"|SSL_CERT_(FILE|DIR)|(REQUESTS|CURL|AWS)_CA_BUNDLE|GIT_SSL_CAINFO|NODE_EXTRA_CA_CERTS"
    r"|(?i:(https?|all|no)_proxy)"
)
"""Tokens are absent, because `submit --secret` delivers them to one task. So are cache paths."""
_PIP_OPTIONS = ("index-url", "find-links", "trusted-host", "cert")


def settings(
    allow_egress: Sequence[str], host_paths: Sequence[str]
) -> dict[str, str | bool | list[str] | dict[str, str]]:
    """Return an agent's `[sandbox]` table. The arguments are the user's additions."""
    env = _pip_configuration() | {k: v for k, v in os.environ.items() if _PASSED.fullmatch(k) and v}
    values = [
        word if "://" in word or not name.lower().endswith("_proxy") else f"http://{word}"
        for name, value in env.items()
        for word in re.split(r"[\s,]+", value)
        if name.lower() != "no_proxy"
    ]
    paths = [word.removeprefix("file://") for word in values]
    paths = [path for path in paths if path.startswith("/") and Path(path).exists()]
    return {
        "network": "host" if sandbox_problems()["network"] else "filtered",
        "gang_host_network": True,
        "guests_without_sandbox": True,
        "allow_egress": [*sorted(set(_servers(values))), *allow_egress],
        "host_paths": [*sorted(set(paths)), *host_paths],
        "env": env,
    }


def _servers(urls: Sequence[str]) -> Iterator[str]:
    """Yield an egress rule for each URL, because an index or proxy often has a private address."""
    for text in urls:
        with suppress(ValueError):
            url = urlsplit(re.sub(r"^[\w-]+=", "", text))  # uv allows NAME=URL
            if url.hostname:
                host = f"[{url.hostname}]" if ":" in url.hostname else url.hostname
                rule = f"{host}:{url.port or (443 if url.scheme == 'https' else 80)}"
                parse_egress_rule(rule)
                yield rule


def _pip_configuration() -> dict[str, str]:
    """Return the index settings of pip's configuration files as variables."""
    parser = configparser.RawConfigParser()
    files = ("/etc/pip.conf", "~/.pip/pip.conf", "~/.config/pip/pip.conf")
    with suppress(configparser.Error, UnicodeError):
        parser.read([*map(os.path.expanduser, files), os.environ.get("PIP_CONFIG_FILE", "")])
    return {
        f"PIP_{option.upper().replace('-', '_')}": " ".join(value.split())
        for option in _PIP_OPTIONS
        if (value := parser.get("global", option, fallback=""))
    }
