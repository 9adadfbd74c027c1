"""The client of Intertie, a federation of compute pools: the SDK and the command line.

The names in `__all__` are public, and so are the types that they take or return, `intertie.errors`
and the protocol in `intertie.api`. Everything else is private, and can change in any release
(docs/reference/sdk.md).

Each name is imported on first use (PEP 562), so `import intertie` does not load gRPC. Workers of
remote functions run this file with only the standard library (`intertie.functions.shipping`).
"""

import sys
from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from intertie.billing.metering.cursor import Cursor
    from intertie.billing.metering.errors import MeteringError
    from intertie.billing.metering.log.receipt import check_receipt
    from intertie.billing.metering.log.trust import parse_trust
    from intertie.billing.metering.records import parse_record
    from intertie.billing.metering.verify import Freshness, Leaf, verify_log
    from intertie.errors import IntertieError
    from intertie.formats.lending_file import load_lending
    from intertie.formats.policy_file import load_policy
    from intertie.formats.specfile import load_pipeline, load_spec, spec_from_dict
    from intertie.functions.api import Executor, Function, FunctionCall, cls, function
    from intertie.functions.exceptions import RemoteError, WorkerError
    from intertie.identity.join_string import Purpose
    from intertie.model.spec import TaskSpec
    from intertie.rules.audit.entry import AuditFilter
    from intertie.sdk.audit.client import AuditClient
    from intertie.sdk.calls.debug import Terminal
    from intertie.sdk.changes import ChangeClient, Gate
    from intertie.sdk.client import Client
    from intertie.sdk.connection import Endpoint, Timeouts
    from intertie.sdk.membership.admin import AdminClient
    from intertie.sdk.metering.client import MeteringClient
    from intertie.sdk.metering.pull import pull_log
    from intertie.sdk.policy.client import PolicyClient
    from intertie.sdk.pool import PoolClient
    from intertie.sdk.projects import ProjectClient
    from intertie.sdk.sync import SyncClient
    from intertie.sdk.tunnel.archive import CopyResult
    from intertie.sdk.tunnel.forward import PortForward
    from intertie.sdk.tunnel.stream import TunnelStream

__all__ = [
    "AdminClient",
    "AuditClient",
    "AuditFilter",
    "ChangeClient",
    "Client",
    "CopyResult",
    "Cursor",
    "Endpoint",
    "Executor",
    "Freshness",
    "Function",
    "FunctionCall",
    "Gate",
    "IntertieError",
    "Leaf",
    "MeteringClient",
    "MeteringError",
    "PolicyClient",
    "PoolClient",
    "PortForward",
    "ProjectClient",
    "Purpose",
    "RemoteError",
    "SyncClient",
    "TaskSpec",
    "Terminal",
    "Timeouts",
    "TunnelStream",
    "WorkerError",
    "check_receipt",
    "cls",
    "function",
    "load_lending",
    "load_pipeline",
    "load_policy",
    "load_spec",
    "parse_record",
    "parse_trust",
    "pull_log",
    "spec_from_dict",
    "verify_log",
]

_HOMES = {
    # Tasks and services
    "Client": "intertie.sdk.client",
    "SyncClient": "intertie.sdk.sync",
    "Endpoint": "intertie.sdk.connection",
    "Timeouts": "intertie.sdk.connection",
    "Terminal": "intertie.sdk.calls.debug",
    "CopyResult": "intertie.sdk.tunnel.archive",
    "PortForward": "intertie.sdk.tunnel.forward",
    "TunnelStream": "intertie.sdk.tunnel.stream",
    "TaskSpec": "intertie.model.spec",
    "IntertieError": "intertie.errors",
    # Files
    "load_spec": "intertie.formats.specfile",
    "load_pipeline": "intertie.formats.specfile",
    "spec_from_dict": "intertie.formats.specfile",
    "load_policy": "intertie.formats.policy_file",
    "load_lending": "intertie.formats.lending_file",
    # Remote functions
    "function": "intertie.functions.api",
    "cls": "intertie.functions.api",
    "Function": "intertie.functions.api",
    "FunctionCall": "intertie.functions.api",
    "Executor": "intertie.functions.api",
    "RemoteError": "intertie.functions.exceptions",
    "WorkerError": "intertie.functions.exceptions",
    # Operators and administrators
    "PoolClient": "intertie.sdk.pool",
    "AdminClient": "intertie.sdk.membership.admin",
    "Purpose": "intertie.identity.join_string",
    "ProjectClient": "intertie.sdk.projects",
    "PolicyClient": "intertie.sdk.policy.client",
    "ChangeClient": "intertie.sdk.changes",
    "Gate": "intertie.sdk.changes",
    "AuditClient": "intertie.sdk.audit.client",
    "AuditFilter": "intertie.rules.audit.entry",
    # Metering
    "MeteringClient": "intertie.sdk.metering.client",
    "pull_log": "intertie.sdk.metering.pull",
    "verify_log": "intertie.billing.metering.verify",
    "Freshness": "intertie.billing.metering.verify",
    "Leaf": "intertie.billing.metering.verify",
    "check_receipt": "intertie.billing.metering.log.receipt",
    "parse_trust": "intertie.billing.metering.log.trust",
    "parse_record": "intertie.billing.metering.records",
    "Cursor": "intertie.billing.metering.cursor",
    "MeteringError": "intertie.billing.metering.errors",
}

_NEEDS_WSL = "Intertie does not run on Windows itself: install it in WSL 2 (`wsl --install`)."

if not TYPE_CHECKING:  # A type checker that saw this function would accept any name.

    def __getattr__(name: str) -> object:
        """Import a public name on first use."""
        if name in _HOMES:
            if sys.platform == "win32":
                raise ImportError(_NEEDS_WSL)
            return getattr(import_module(_HOMES[name]), name)
        raise AttributeError(f"module 'intertie' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted(__all__)
