"""What a restore cannot bring back (ADR 10). Only the operator knows whether it applies."""

_FEDERATION = (
    "Newer tasks, disputes and billing limits of cancels are lost. Ask users to repeat their "
    "submissions, cancels and disputes.",
    "Repeat removals of members, bans, revocations and changes of trust, secrets and budgets.",
    "Import newer invoices and credit notes with `intertie bill import` before the next close.",
    "A task can run twice if it ran in a region that joined later, or that is restored too.",
)
_REGION = (
    "Newer native tasks, logs and outputs are lost, and so is usage that was not mirrored.",
    "Repeat removals of nodes, revocations and changes of the lending policy.",
    "A task can run twice if it ran while the region had no connection to a federation, or if "
    "the federation is restored too.",
    "Switch off nodes that joined later, or connect them before the region reaches the federation.",
)


def restore_warning(service: str) -> list[str]:
    """Return the lines to print after the store of `federation` or `regional` was restored."""
    losses = _REGION if service == "regional" else _FEDERATION
    return [
        "warning: the store lacks what happened after the backup (see docs/operate/backup.md):",
        *(f"- {loss}" for loss in losses),
    ]
