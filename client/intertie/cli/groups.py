"""The command tables of `intertie auth`, `intertie admin` and `intertie server`."""

from collections.abc import Mapping

from intertie.cli.lazy import CommandEntry, lazy_group

_JOINING = "intertie.cli.joining"
_BOTH, _FEDERATION = "For a federation or a region", "For a federation"

_AUTH: Mapping[str, CommandEntry] = {
    "whoami": CommandEntry(f"{_JOINING}.whoami", "whoami", "Show your identity."),
    "logout": CommandEntry(f"{_JOINING}.login", "logout", "Revoke your login."),
    "context": CommandEntry(
        "intertie.cli.setup.context", "app", "Select the federation and identity to use."
    ),
    "set-address": CommandEntry(
        "intertie.cli.setup.address", "set_address", "Follow a server to its new address."
    ),
    "credential": CommandEntry(
        f"{_JOINING}.credential", "app", "Create service accounts; list and revoke logins."
    ),
}
_ADMIN: Mapping[str, CommandEntry] = {
    "token": CommandEntry(f"{_JOINING}.token", "app", "Create and manage join tokens.", _BOTH),
    "ca": CommandEntry(
        "intertie.cli.setup.ca",
        "app",
        "Create certificate authorities and issue identities.",
        _BOTH,
    ),
    "audit": CommandEntry(
        "intertie.cli.audit.commands", "app", "List, export and verify audit logs.", _BOTH
    ),
    "twin": CommandEntry(
        "intertie.cli.twin.app", "app", "Try a change in a simulation first.", _BOTH
    ),
    "confirm-restore": CommandEntry(
        "intertie.cli.setup.restore", "confirm_restore", "End the pause after a restore.", _BOTH
    ),
    "identity": CommandEntry(
        f"{_JOINING}.identity", "app", "List and revoke identities.", _FEDERATION
    ),
    "rotate-keys": CommandEntry(
        "intertie.cli.billing.keys", "rotate_keys", "Replace the keys that sign bills.", _FEDERATION
    ),
    "policy": CommandEntry(
        "intertie.cli.policy.commands",
        "app",
        "Show, set and test the residency policy.",
        _FEDERATION,
    ),
    "router": CommandEntry(
        "intertie.cli.settings", "router", "Show and change the router's settings.", _FEDERATION
    ),
}
_SERVER: Mapping[str, CommandEntry] = {
    "init": CommandEntry(
        "servercli.lab.command", "init", "Set up a lab, and add machines and people."
    ),
    "federation": CommandEntry(
        "servercli.serve", "federation", "Create a federation, or run a replica."
    ),
    "region": CommandEntry("servercli.serve", "region", "Run a regional scheduler."),
    "agent": CommandEntry("servercli.serve", "agent", "Run a node agent, or inspect this machine."),
    "backup": CommandEntry("servercli.backup", "app", "Back up and restore a server."),
    "support-bundle": CommandEntry(
        "servercli.support", "support_bundle", "Collect diagnostics for a bug report."
    ),
    "upgrade": CommandEntry(
        "servercli.upgrade", "upgrade", "Upgrade this machine from a release archive."
    ),
    "uninstall": CommandEntry(
        "servercli.uninstall", "uninstall", "Remove a service from this machine."
    ),
    "rejoin": CommandEntry(
        "servercli.rejoin", "rejoin", "Replace a region's lost or expired certificates."
    ),
}

auth = lazy_group(_AUTH, "Manage your identity, contexts and service accounts.")
admin = lazy_group(
    _ADMIN, "Manage tokens, certificates, audit logs and policies; rehearse changes."
)
server = lazy_group(
    _SERVER, "Run and maintain the services on this machine. Needs intertie-server."
)
