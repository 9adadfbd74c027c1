"""Errors that all kinds of sources share."""

from intertie.errors import IntertieError, Reason, error


def changed_error(what: str = "the source changed during the download") -> IntertieError:
    """Return the error after which another attempt must start from the beginning."""
    return error(Reason.SOURCE_CHANGED, f"{what}.")


def name_error(problem: str) -> IntertieError:
    """Return the error for a key or a path that no file can have."""
    message = f"a name cannot be used for a file: {problem}."
    return error(Reason.INVALID_FIELD, message, remedy="Rename it, or choose a narrower prefix.")


def status_error(status: int, detail: str) -> IntertieError:
    """Return the error for an HTTP status."""
    message = f"the server answered {status}{detail}."
    if "InvalidObjectState" in detail:
        return error(Reason.INVALID_FIELD, message, remedy="Restore the archived objects first.")
    if status in (401, 403):
        remedy = "Check the credentials in run.secrets (docs/tasks/datasets.md)."
        return error(Reason.PERMISSION_DENIED, message, remedy=remedy)
    if status == 412:
        return changed_error()
    if status >= 500 or status in (408, 429):
        return error(Reason.UNREACHABLE, message)
    return error(Reason.NOT_FOUND if status in (404, 410) else Reason.INVALID_FIELD, message)
