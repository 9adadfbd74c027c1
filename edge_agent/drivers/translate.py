"""From the supervisor's words to the core's values, and from an end to the evidence of its cause.

Evidence is what the region classifies by (tasks.md, Failure classes): each key is a fact that was
seen here, its value the words for people.
"""

from collections.abc import Mapping

from edge_agent.domain.events import Process, ProcessEnd, RunKey
from edge_agent.supervisor import report
from edge_agent.supervisor.report import Ended, RunView, StartFailure
from edge_agent.supervisor.spec import Token as SupervisorToken
from edge_agent.supervisor.spec import task_of
from intertie.model.token import Epoch, Token

NS_PER_MS = 1_000_000

_EVIDENCE_BY_CAUSE: Mapping[str, str] = {
    report.BY_STOP: "stopped",
    report.BY_TIMEOUT: "timeout",
    report.BY_DEADLINE: "deadline",
    report.BY_DISK: "disk",
    report.BY_SUPERSEDED: "superseded",
    report.BY_SHUTDOWN: "lost",
    report.BY_LOST: "lost",
}
"""Who ended it -> the evidence. A supervisor that was told to stop lost its runs for the region."""


def run_name(task: str, n: int) -> str:
    """The supervisor's name of a run."""
    return f"{task}/runs/{n}"


def supervisor_token(token: Token) -> SupervisorToken:
    """The token as the supervisor compares it."""
    return SupervisorToken(token.epoch.generation, token.epoch.n, token.sub)


def to_run_key(view: RunView) -> RunKey:
    """The run and token of a view."""
    generation, n, sub = view.token
    return RunKey(task_of(view.run), Token(Epoch(generation, n), sub))


def to_process(view: RunView) -> Process:
    """What the core learns of a run."""
    return Process(
        key=to_run_key(view),
        n=int(view.run.rpartition("/")[2]),
        boot_id=view.boot_id,
        pid=view.pid or 0,
        started_ns=view.started_boot_ns,
        running=view.state in (report.RUNNING, report.STOPPING) and view.ended is None,
        unkillable=view.unkillable,
        end=to_process_end(view.ended) if view.ended is not None else None,
    )


def to_process_end(ended: Ended) -> ProcessEnd:
    """How it ended, with evidence."""
    failure = ended.start_failure
    return ProcessEnd(
        at_ns=ended.boot_ns,
        exit_code=ended.code,
        signal=ended.signal or 0,
        evidence=end_evidence(ended),
        message=failure.message if failure is not None else ended.reason,
        cpu_ms=(ended.cpu_ns or 0) // NS_PER_MS,
        memory_peak=ended.max_rss_bytes or 0,
        log_bytes=ended.stdout_bytes + ended.stderr_bytes,
        lost=ended.by == report.BY_LOST,
    )


def end_evidence(ended: Ended) -> dict[str, str]:
    """The facts about an end that say why."""
    evidence: dict[str, str] = {}
    name = _EVIDENCE_BY_CAUSE.get(ended.by)
    if name is not None:
        evidence[name] = ended.reason or "1"
    if ended.oom is not None:
        evidence["oom"] = ended.oom
    if ended.unkillable:
        evidence["unkillable"] = "1"
    if ended.start_failure is not None:
        evidence |= start_evidence(ended.start_failure)
    if ended.leftovers:
        evidence["leftovers"] = str(ended.leftovers)
    return evidence


def start_evidence(failure: StartFailure) -> dict[str, str]:
    """Why there was no program: the task's doing if it could not be executed, else the node's."""
    if failure.stage == "exec":
        return {"errno": failure.errno, "exec": failure.message}
    return {"staging": f"{failure.stage}: {failure.message} ({failure.errno})"}
