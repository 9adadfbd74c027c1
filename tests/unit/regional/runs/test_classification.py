"""Classification of a run's end from the agent's evidence."""

import pytest

from edge_agent.domain.run import End
from intertie.model.states import FailureClass, Outcome, Party, RunState
from intertie.model.token import Epoch, Token
from regional.domain.runs.classify import classify
from regional.domain.runs.run import StopIntent
from serverlib.model.agent_session import AgentRunUpdate
from serverlib.model.evidence import Evidence

F, U = FailureClass, Outcome
STOP = StopIntent(outcome=Outcome.EVICTED, reason="power", cause=Party.OWNER)


def _update(
    exit_code: int | None = None, signal: int = 0, evidence: dict[Evidence, str] | None = None
) -> AgentRunUpdate:
    return AgentRunUpdate(
        task="t",
        token=Token(Epoch(1, 1), 1),
        state=RunState.ENDED,
        exit_code=exit_code,
        signal=signal,
        evidence=evidence or {},
    )


@pytest.mark.parametrize(
    ("update", "outcome", "failure", "cause"),
    [
        (_update(0), U.SUCCEEDED, None, Party.TASK),
        (_update(3), U.FAILED, F.USER, Party.TASK),
        (_update(signal=11), U.FAILED, F.USER, Party.TASK),
        (_update(signal=9), U.FAILED, F.UNKNOWN, Party.TASK),
        (_update(signal=9, evidence={Evidence.OOM: "1"}), U.FAILED, F.OOM_HOST, Party.TASK),
        (
            _update(signal=9, evidence={Evidence.TIMEOUT: "1"}),
            U.TIMED_OUT,
            F.TIME_LIMIT,
            Party.TASK,
        ),
        (_update(signal=9, evidence={Evidence.DEADLINE: "1"}), U.LOST, None, Party.REGION),
        (_update(signal=9, evidence={Evidence.DISK: "1"}), U.FAILED, F.IO, Party.TASK),
        (_update(evidence={Evidence.LOST: "supervisor"}), U.LOST, None, Party.REGION),
        (_update(evidence={Evidence.SUPERSEDED: "1"}), U.SUPERSEDED, None, Party.FEDERATION),
        (_update(evidence={Evidence.ERRNO: "ENOENT"}), U.FAILED, F.USER, Party.TASK),
        (_update(evidence={Evidence.ERRNO: "EPERM"}), U.FAILED, F.USER, Party.TASK),
        (
            _update(evidence={Evidence.STAGING: "no such blob"}),
            U.FAILED,
            F.ENVIRONMENT,
            Party.REGION,
        ),
        (_update(evidence={Evidence.STAGING_USER: "no such bucket"}), U.FAILED, F.USER, Party.TASK),
        (
            _update(evidence={Evidence.INTERNAL: "a bug"}, exit_code=0),
            U.FAILED,
            F.INTERNAL,
            Party.TASK,
        ),
        (
            _update(evidence={Evidence.STAGING_TRANSIENT: "S3 is down"}),
            U.FAILED,
            F.ENVIRONMENT,
            Party.TASK,
        ),
        (
            _update(
                evidence={
                    Evidence.RESIDENCY: "US is not in DE",
                    Evidence.STAGING: "US is not in DE",
                }
            ),
            *(U.REJECTED, None, Party.REGION),
        ),
        (
            _update(0, evidence={Evidence.OUTPUT: "model.npz is missing"}),
            U.FAILED,
            F.USER,
            Party.TASK,
        ),
        (
            _update(signal=9, evidence={Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}),
            *(U.FAILED, F.HARDWARE, Party.REGION),
        ),
        (
            _update(signal=9, evidence={Evidence.UNKILLABLE: "1", Evidence.TIMEOUT: "1"}),
            *(U.TIMED_OUT, F.TIME_LIMIT, Party.TASK),
        ),
    ],
)
def test_evidence_determines_outcome_class_and_cause(
    update: AgentRunUpdate, outcome: Outcome, failure: FailureClass | None, cause: str
) -> None:
    result = classify(update, None, federation_was_down=False)
    assert (result.outcome, result.failure_class, result.cause) == (outcome, failure, cause)


def test_lease_expiry_during_an_outage_is_attributed_to_the_federation() -> None:
    result = classify(
        _update(signal=9, evidence={Evidence.DEADLINE: "1"}), None, federation_was_down=True
    )
    assert (result.outcome, result.cause) == (Outcome.LOST, Party.FEDERATION)


def test_stop_request_takes_precedence_over_other_evidence() -> None:
    result = classify(
        _update(signal=9, evidence={Evidence.OOM: "1", Evidence.STOPPED: "power"}),
        STOP,
        federation_was_down=False,
    )
    assert (result.outcome, result.cause, result.message) == (Outcome.EVICTED, Party.OWNER, "power")


def test_clean_exit_during_a_stop_is_a_success() -> None:
    assert classify(_update(0), STOP, federation_was_down=False).outcome is Outcome.SUCCEEDED
    assert (
        classify(
            _update(0, evidence={Evidence.STOPPED: "1"}), STOP, federation_was_down=False
        ).outcome
        is Outcome.EVICTED
    )


def test_failed_kill_is_a_hardware_failure_despite_a_stop_request() -> None:
    result = classify(
        _update(signal=9, evidence={Evidence.UNKILLABLE: "1", Evidence.LOST: "1"}),
        STOP,
        federation_was_down=False,
    )
    assert result.failure_class is FailureClass.HARDWARE


def test_missing_executable_has_a_clear_message() -> None:
    assert (
        "does not exist"
        in classify(
            _update(evidence={Evidence.ERRNO: "ENOENT"}), None, federation_was_down=False
        ).message
    )


@pytest.mark.parametrize("name", [Evidence.THREADS, Evidence.UNKILLABLE, Evidence.LEFTOVERS])
def test_the_node_collects_the_result_of_a_run_that_the_region_lets_succeed(name: Evidence) -> None:
    """Otherwise its exports are skipped, and missing outputs are no error."""
    cause = classify(_update(0, evidence={name: "1"}), None, federation_was_down=False)
    assert cause.outcome is Outcome.SUCCEEDED
    assert End(at_ms=0, run_ms=0, exit_code=0, evidence={name: "1"}).succeeded


@pytest.mark.parametrize("stop", [STOP, None])
@pytest.mark.parametrize("name", [Evidence.STOPPED, Evidence.OOM])
def test_exit_code_0_after_a_stop_or_a_killed_child_is_no_success(
    name: Evidence, stop: StopIntent | None
) -> None:
    cause = classify(_update(0, evidence={name: "1"}), stop, federation_was_down=False)
    assert cause.outcome is not Outcome.SUCCEEDED
