"""No text or number from a region controls the terminal or breaks a command."""

import re

from intertie.base.values import changed
from intertie.model.failure import Attestation
from intertie.model.run_update import RunUpdate
from intertie.model.states import Outcome, RunState
from intertie.model.task import CheckpointRef
from tests.support.cli_harness import CliHarness
from tests.support.dishonest_region import HOSTILE, failed_with
from tests.support.fakes.region_client import LARGE_POOL
from tests.support.waiting import eventually_sync

LAST_MS, FIRST_MS = 253_402_300_799_000, -62_135_596_800_000
"""The range of a protobuf Timestamp."""
INT32, INT64 = 2**31 - 1, 2**63 - 1
ONE_ATTEMPT = 'name: {name}\nrun: {{command: ["true"]}}\ntolerance: {{max_attempts: 1}}\n'


def check_commands(harness: CliHarness, *commands: tuple[str, ...]) -> str:
    printed = ""
    for command in commands:
        result = harness.cli(*command, "-o", "wide")
        assert result.exit_code == 0, (command, result.output, result.exception)
        assert not re.search("[\x1b\x07\r\u202e]|^FORGED", result.output, re.MULTILINE), command
        printed += result.output
    return printed


def test_hostile_reports_are_shown_safely(harness: CliHarness) -> None:
    region = harness.attached_region
    absurd = changed(LARGE_POOL, vendor=HOSTILE, model=HOSTILE, tags={HOSTILE: HOSTILE})
    absurd = changed(
        absurd,
        nodes=INT32,
        max_cpu=INT32,
        free_cpu=INT32,
        max_devices=INT32,
        software={HOSTILE: HOSTILE},
    )
    absurd = changed(absurd, **dict.fromkeys(("max_disk", "max_memory", "free_memory"), INT64))
    region.classes = (LARGE_POOL, absurd)
    harness.background.run(region.summarise())
    for at_ms in (LAST_MS, FIRST_MS):
        task = harness.submit("hostile", text=ONE_ATTEMPT)
        token = harness.wait_for_run(task).token
        fields = failed_with(HOSTILE)
        (failure,) = fields["failures"]
        diagnosis = changed(failure.diagnosis, at_ms=at_ms)
        fields |= {
            **dict.fromkeys(("started_ms", "ended_ms", "useful_ms", "lost_ms", "run_ms"), LAST_MS),
            **dict.fromkeys(("exit_code", "signal", "placements"), INT32 if at_ms > 0 else -INT32),
            "failures": (changed(failure, diagnosis=diagnosis, memory=INT64),),
            "attestation": Attestation(by=HOSTILE, at_ms=at_ms, reason=HOSTILE),
            "wait": changed(fields["wait"], since_ms=at_ms, next_ms=at_ms, position=INT32),
            "checkpoint": CheckpointRef(
                step=1, manifest="0" * 64, size=INT64, token=token, committed_ms=at_ms
            ),
        }
        outputs = region.serve_outputs(task, {HOSTILE: b"x"})
        queued = RunUpdate(
            task=task, token=token, revision=1 << 40, state=RunState.QUEUED, **fields
        )
        ended = changed(queued, state=RunState.ENDED, outcome=Outcome.FAILED, outputs=outputs)
        for update, state in ((queued, "ASSIGNED"), (ended, "HELD")):
            harness.background.run(region.send(update))
            eventually_sync(lambda t=task, s=state: s in harness.json("task", "show", t)["state"])  # type: ignore[misc] # binds the loop's values
            views = ("show", "runs", "events", "explain", "outputs")
            printed = check_commands(harness, *(("task", v, task) for v in views), ("task", "list"))
            assert "\\x1b]52" in printed
    plan = ("plan", harness.task_file("plan"))
    assert "\\x1b]52" in check_commands(harness, ("region", "list"), ("region", "show", "eu"), plan)
