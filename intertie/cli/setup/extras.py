"""Explain that a command needs packages which a client-only installation lacks."""

from importlib.util import find_spec

from intertie.errors import IntertieError, Reason, error

SERVER_MODULES = frozenset(
    {
        "babel",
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
        "python_multipart",
        "sqlalchemy",
        "starlette",
        "structlog",
        "uvicorn",
    }
)
"""The modules of the extra `server` in pyproject.toml."""


def require_server_extra() -> None:
    """Raise CONFIG_INVALID unless this installation can run a federation, region or agent."""
    for module in sorted(SERVER_MODULES):
        if find_spec(module) is None:
            raise missing_extra(module)


def require_twin_extra(*modules: str, extra: str = "twin") -> None:
    """Raise CONFIG_INVALID unless these modules of an extra are installed."""
    if missing := [module for module in modules if find_spec(module) is None]:
        raise missing_extra(missing[0], extra)


def missing_extra(module: str, extra: str = "server") -> IntertieError:
    """Return the error for a module of an extra that is not installed."""
    return error(
        Reason.CONFIG_INVALID,
        f"This command needs {module}, which is not part of the client of Intertie.",
        remedy=f"Install it from the checkout: pip install './CHECKOUT[{extra}]'.",
    )
