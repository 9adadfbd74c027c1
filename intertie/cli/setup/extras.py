"""Explain that a command needs packages which a client-only installation lacks."""

from importlib.util import find_spec

from intertie.errors import IntertieError, Reason, error

SERVER_MODULES = frozenset(
    {
        "grpc_health",
        "grpc_reflection",
        "huggingface_hub",
        "jwt",
        "lightkube",
        "numpy",
        "obstore",
        "prometheus_client",
        "pydantic_settings",
        "pynvml",
        "sqlalchemy",
        "structlog",
    }
)
"""The modules of the extra `server` in pyproject.toml."""


def require_server_extra() -> None:
    """Raise CONFIG_INVALID unless this installation can run a federation, region or agent."""
    for module in sorted(SERVER_MODULES):
        if find_spec(module) is None:
            raise missing_extra(module)


def missing_extra(module: str) -> IntertieError:
    """Return the error for a module of `SERVER_MODULES` that is not installed."""
    return error(
        Reason.CONFIG_INVALID,
        f"This command needs {module}, and only the client of Intertie is installed.",
        remedy="Install the rest from the checkout: pip install './CHECKOUT[server]'.",
    )
