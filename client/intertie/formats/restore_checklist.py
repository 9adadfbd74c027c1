"""What a restore may have undone (ADR 10). Only the administrator knows whether it applies."""

from intertie.model.restore import CONFIRM_COMMAND

_FEDERATION = (
    "Trust that was withdrawn from a region, and changes of the residency policy.",
    "Removals of people and regions, bans, and revocations of tokens and service accounts.",
    "Changes of secrets and budgets, and disputes.",
    "Deletions and cancellations of tasks. Their users must repeat them.",
    "Invoices and credit notes. Import them with `intertie bill import` before the next close.",
)
_REGION = (
    (
        "Maintenance, reservations, reclaims and changes of the lending policy. See `intertie pool "
        "lending` and `intertie pool reservation list`."
    ),
    "Removals of nodes and partners, quarantines, and revocations of tokens.",
    "New nodes. Connect them or switch them off, because the region does not wait for their runs.",
    "Runs of native tasks. Cancel each unfinished one that must not run again.",
)


def restore_checklist(*, federation: bool, region: bool) -> list[str]:
    """Return the lines that an administrator confirms after a restore of these servers."""
    items = (*(_FEDERATION if federation else ()), *(_REGION if region else ()))
    return [
        "The restore has undone everything after the backup. Repeat what applies:",
        *(f"- {item}" for item in items),
    ]


def restore_notice(*, federation: bool, region: bool) -> list[str]:
    """Return the lines to print at the end of a restore."""
    return [
        *restore_checklist(federation=federation, region=region),
        f"Running tasks continue, but nothing new starts until you then run: {CONFIRM_COMMAND}",
    ]
