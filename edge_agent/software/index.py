"""Find the servers that a build may reach when its task has no network. No I/O."""

import re
from collections.abc import Mapping

from edge_agent.sandbox.site import server_of
from serverlib.model.egress import EgressRule

PYPI_SERVERS = ("https://pypi.org", "https://files.pythonhosted.org")
_DEFAULT_INDEX = re.compile(r"(PIP|UV)_INDEX_URL|UV_DEFAULT_INDEX|PIP_NO_INDEX")
_SOURCE = re.compile(
    r"(PIP|UV)_((EXTRA_)?INDEX(_URL)?|DEFAULT_INDEX|FIND_LINKS|PYTHON_INSTALL_MIRROR)"
    r"|(CONDA|MAMBA)_CHANNEL_ALIAS"
)


def index_servers(env: Mapping[str, str]) -> list[EgressRule]:
    """Return the operator's package servers, with PyPI unless they replace it.

    Args:
        env: The operator's variables. Nothing that a task controls may be passed here.
    """
    urls = [] if any(map(_DEFAULT_INDEX.fullmatch, env)) else list(PYPI_SERVERS)
    for name, value in env.items():
        if _SOURCE.fullmatch(name):
            urls += [re.sub(r"^[\w-]+=", "", each) for each in re.split(r"[\s,]+", value)]
    return [server for server in map(server_of, urls) if server is not None]
