"""The command table of `intertie admin twin`. The commands that simulate need intertie-server."""

from collections.abc import Mapping

from intertie.cli.lazy import CommandEntry, lazy_group

COMMANDS: Mapping[str, CommandEntry] = {
    "snapshot": CommandEntry(
        "intertie.cli.twin.snapshot", "snapshot_command", "Save a live system for a simulation."
    ),
    "rehearse": CommandEntry("twin.commands.rehearse", "rehearse", "Simulate a change."),
    "import": CommandEntry("twin.commands.importing", "import_command", "Import a job trace."),
    "reports": CommandEntry("intertie.cli.gate", "reports", "Show the rehearsals of changes."),
}

app = lazy_group(COMMANDS, "Try a change in a simulation first.")
