"""Explain that a command needs the distribution intertie-server, or one of its extras."""

from importlib.util import find_spec

from intertie.errors import IntertieError, Reason, error

SERVER_PACKAGES = frozenset({"devcluster", "servercli", "serverlib", "twin"})
"""The packages of intertie-server that commands import first."""


def require_server() -> None:
    """Raise CONFIG_INVALID unless this installation can run a federation, region or agent."""
    if find_spec("serverlib") is None:
        raise missing_server()


def require_twin_extra(*modules: str) -> None:
    """Raise CONFIG_INVALID unless these modules of the extra `twin` are installed."""
    if missing := [module for module in modules if find_spec(module) is None]:
        raise error(
            Reason.CONFIG_INVALID,
            f"This command needs {missing[0]}, which is not installed.",
            remedy="Install it from a checkout: pip install ./client '.[twin]'.",
        )


def missing_server() -> IntertieError:
    """Return the error for a command that the client alone cannot run."""
    return error(
        Reason.CONFIG_INVALID,
        "This command needs intertie-server, and only the client is installed.",
        remedy="Install both from a checkout, in their own environment: pip install ./client .",
    )
