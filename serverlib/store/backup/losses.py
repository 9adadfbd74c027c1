"""What a restore cannot bring back (ADR 10). Only the operator knows whether it applies."""

_FEDERATION = (
    "Newer tasks, disputes and billing limits of cancels are lost. Ask users to repeat their "
    "submissions, cancels and disputes.",
    "Repeat removals of members, bans, revocations and changes of trust, secrets and budgets.",
    "Import newer invoices and credit notes with `intertie bill import` before the next close.",
    "A task can run twice if it ran in a region that joined later, or that is restored too.",
)
_RESERVATIONS = (
    "Newer reservations are lost, and deleted ones are back. Check them: "
    "intertie pool reservation list"
)
_REGION = (
    "Newer native tasks, logs and outputs are lost, and so is usage that was not mirrored.",
    "Repeat removals of nodes, revocations and changes of the lending policy.",
    _RESERVATIONS,
    "A task can run twice if it ran while the region had no connection to a federation, or if "
    "the federation is restored too.",
    "Switch off nodes that joined later, or connect them before the region reaches the federation.",
)
_LAB = (
    "Newer tasks, checkpoints, outputs and usage are lost, and newer runs are stopped.",
    "Tasks that still run continue. Other unfinished tasks may have run since, so they are held "
    "within minutes. Retry or cancel each: intertie task list --state HELD",
    "Native tasks, which bypass the federation, are not held and can run again.",
    "Repeat removals of people and workers, and changes of sharing, secrets and budgets.",
    _RESERVATIONS,
    "Tasks that were deleted since are back. Ask their users to delete them again.",
    "People who joined later need a new invitation.",
    "Repeat --archive if workers have another architecture.",
)


def restore_warning(service: str) -> list[str]:
    """Return the lines to print after a `federation`, a `regional` or a `lab` was restored."""
    losses = {"federation": _FEDERATION, "regional": _REGION, "lab": _LAB}[service]
    return [
        "warning: the store lacks what happened after the backup (see docs/operate/backup.md):",
        *(f"- {loss}" for loss in losses),
    ]
