"""`intertie server agent classify`: apply a node's log rules to any log."""

import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Annotated

import typer

from intertie.cli.options import Format, Output
from intertie.cli.printing import print_fields, print_lines, print_structured
from intertie.errors import invalid
from intertie.model.failure import EvidenceSource
from intertie.model.states import FailureClass
from serverlib.logscan.reader import excerpt, read_blocks
from serverlib.logscan.rules import RECLAIM, LogRule, load_rules
from serverlib.logscan.scan import LogFinding, last_line, scan
from serverlib.rules.failure.diagnosis import KILLED_IN_SHELL, Observations, diagnose
from serverlib.rules.failure.recovery import Action, action_for
from serverlib.rules.failure.remedies import remedy

_KILLED = LogRule(class_name="OOM_HOST", confidence=0.75, patterns="", summary="SIGKILL ended it")
"""There is no kernel to ask here, and the usual sender of SIGKILL is the OOM killer."""
_NO_FAILURE = LogRule(
    class_name="UNKNOWN", confidence=0, patterns="", summary="no failure was found"
)
_SIGNAL_CODES = range(129, 160)
"""A shell reports a signal as 128 plus its number."""


def classify(
    log: Annotated[str, typer.Argument(metavar="LOG", help="A log file, or - for stdin.")],
    exit_code: Annotated[
        int | None, typer.Option("--exit-code", help="The program's exit code, or -N for signal N.")
    ] = None,
    rules: Annotated[
        str, typer.Option("--rules", metavar="FILE", help="More rules, as in `diagnosis.rules`.")
    ] = "",
    output: Output = Format.TABLE,
) -> None:
    """Explain why a program failed, from its log.

    Of a long log, the beginning, the end and some error lines in between are examined.

    Example: intertie server agent classify slurm-1234.out --exit-code 1 -o json
    """
    rule_set = load_rules(rules)
    try:
        with nullcontext(sys.stdin.buffer) if log == "-" else Path(log).open("rb") as file:
            text = excerpt(read_blocks(file))
    except OSError as exc:
        raise invalid("LOG", f"cannot read {log}: {exc.strerror}") from None
    in_log = scan(text, rule_set)
    found = _with_exit_code(in_log, exit_code, last_line(text))
    diagnosis, name = found.diagnosis, found.rule.class_name
    action = Action.RESTART if name == RECLAIM else action_for(FailureClass(name), diagnosis)
    advice = "save checkpoints" if name == RECLAIM else remedy(FailureClass(name))
    result = {
        "class": name,
        "confidence": found.confidence,
        "source": EvidenceSource.LOG if found is in_log else EvidenceSource.EXIT,
        "summary": found.rule.summary or "the program reported an error",
        "evidence": found.line,
        "action": "none" if found.rule is _NO_FAILURE else f"Intertie {action}",
        "advice": "" if found.rule is _NO_FAILURE else found.rule.action or advice,
    }
    if output.is_structured:
        print_structured({key: getattr(v, "value", v) for key, v in result.items()}, output)
    elif output is Format.NAME:
        print_lines([name])
    else:
        print_fields([(key, str(value)) for key, value in result.items()])


def _with_exit_code(found: LogFinding | None, code: int | None, line: str) -> LogFinding:
    if code == 0 or (code is None and found is None):
        return LogFinding(_NO_FAILURE, 0, "")
    if code in (KILLED_IN_SHELL, -9) and (found is None or found.confidence < _KILLED.confidence):
        return LogFinding(_KILLED, _KILLED.confidence, f"exit code {code}")
    if found is not None:
        return found
    assert code is not None, "handled above"
    signal = code - 128 if code in _SIGNAL_CODES else max(0, -code)
    status = diagnose(Observations(exit_code=None if signal else code, signal=signal))
    rule = LogRule(
        class_name=status.failure_class, confidence=1, patterns="", summary=status.summary
    )
    return LogFinding(rule, status.confidence, line)
