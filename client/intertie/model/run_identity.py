"""The identity with which a run calls the federation (docs/tasks/submit-from-inside.md, ADR 45)."""

from intertie.base.values import Value

SOCKET_VARIABLE = "INTERTIE_API_SOCKET"
USER_VARIABLE = "INTERTIE_USER"
NOT_ALLOWED = "This task or workspace was started without --allow-submit, so it has no identity."
NOT_ALLOWED_REMEDY = (
    "Submit the task with --allow-submit. For a workspace, stop it and run "
    "`intertie workspace start --allow-submit` on your own machine."
)


class CallingRun(Value, frozen=True, kw_only=True):
    """Run `n` of the task with the ID `task`. `scheduler` is the SPIFFE ID of its `region`."""

    task: str
    n: int
    region: str
    scheduler: str
