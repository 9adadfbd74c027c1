"""Choose the line of a log that best explains a failure."""

import re
from bisect import bisect
from collections.abc import Callable, Iterator

from intertie.base.values import Value
from intertie.model.failure import Diagnosis, EvidenceSource
from intertie.model.states import FailureClass
from serverlib.logscan.rules import RECLAIM, LogRule, Patterns, RuleSet

MAX_LINE_CHARS = 300
_WINDOW_CHARS, _OVERLAP_CHARS = 3072, 512
"""A search holds the GIL. A log can make one take seconds, unless it is done in small windows."""
_SURVIVED_AFTER = 3
"""Number of progress lines after an error which show that the program continued."""
_DISCOUNT = 0.35
"""Factor for the confidence of a warning. Any error ranks above it."""
_CONTROL = re.compile(r"\x1b\[[0-9;?]{0,20}[A-Za-z]|[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_SOURCE_LINE = re.compile(
    r'(", line \d+, in \S+\n)(?!.{0,200}(?:error|exception)(?::|$)|.{0,200}file ")(.*)',
    re.MULTILINE,
)
"""A frame of a Python traceback with its source code, which may name errors that did not happen."""
_WARNING = re.compile(r"warning\b|\[warn\]|retrying|will retry|falling back|skipping|ignoring")
_OPTIONAL_LIBRARY = re.compile(
    r"(?!.*(\werror: |while loading shared|symbol lookup error))"
    r".*(cannot open shared object file|undefined symbol:)"
)
"""A library that failed to load without an exception. Programs often continue without it."""


class LogFinding(Value, frozen=True):
    """A line that matches a rule. `confidence` is the rule's, or less for a warning."""

    rule: LogRule
    confidence: float
    line: str

    @property
    def diagnosis(self) -> Diagnosis:
        """The finding as a node reports it. A node would know of a preemption or an OOM kill."""
        rule = self.rule
        is_unknown = rule.killed or rule.class_name == RECLAIM
        return Diagnosis(
            failure_class=FailureClass.UNKNOWN if is_unknown else FailureClass(rule.class_name),
            confidence=self.confidence,
            source=EvidenceSource.LOG,
            summary=rule.summary,
            evidence=self.line,
            action=rule.action,
            is_symptom=rule.symptom,
        )


def scan(log: str, rules: RuleSet, pace: Callable[[], None] = lambda: None) -> LogFinding | None:
    """Return the finding with the highest confidence, the earliest among equals, or None.

    The time is linear in the length of `log`. Use `reader.excerpt` to limit that. `pace` is
    called between searches, and may pause or raise.
    """
    text = strip_controls(log)
    # Lowercasing only ASCII, and overwriting instead of deleting, keeps the offsets of `text`.
    lower = text.encode().lower().decode()
    lower = _SOURCE_LINE.sub(lambda found: found[1] + "\n" * len(found[2]), lower)
    for pattern in rules.ignore:
        lower = _blank_out(lower, _matches((pattern,), lower, pace))
    steps = {found[0]: found.start() for found in _matches(rules.progress, lower, pace)}
    progress = sorted({_line_at(text, at)[1] for at in steps.values()})
    best, best_rank = None, (0.0, 0)
    for rule, patterns in sorted(rules.rules, key=lambda each: -each[0].confidence):
        if rule.confidence < best_rank[0]:
            break
        for found in _matches(patterns, lower, pace):
            start, end = _line_at(text, found.start())
            is_warning = rule.class_name != RECLAIM and _is_warning(lower[start:end])
            if len(progress) - bisect(progress, end) >= (1 if is_warning else _SURVIVED_AFTER):
                continue
            confidence = round(rule.confidence * (_DISCOUNT if is_warning else 1), 2)
            if (confidence, -start) > best_rank:
                best = LogFinding(rule, confidence, text[start:end].strip())
                best_rank = (confidence, -start)
    return best


def last_line(log: str) -> str:
    """Return the beginning of the last line that is not blank."""
    return strip_controls(log).rstrip().rpartition("\n")[2].strip()[:MAX_LINE_CHARS]


def strip_controls(log: str) -> str:
    """Remove terminal escapes and control characters. A carriage return becomes a newline."""
    return _CONTROL.sub("", log.replace("\r\n", "\n").replace("\r", "\n"))


def _is_warning(line: str) -> bool:
    return bool(_WARNING.search(line) or _OPTIONAL_LIBRARY.match(line))


def _matches(patterns: Patterns, text: str, pace: Callable[[], None]) -> Iterator[re.Match[str]]:
    for pattern in patterns:
        position = 0
        while position < len(text):
            pace()
            window_end = position + _WINDOW_CHARS
            for found in pattern.finditer(text, position, window_end + _OVERLAP_CHARS):
                if found.start() >= window_end:
                    break
                position = found.end()
                yield found
            position = max(position, window_end)


def _blank_out(text: str, matches: Iterator[re.Match[str]]) -> str:
    parts, done = [], 0
    for found in matches:
        parts += [text[done : found.start()], "\n" * len(found[0])]
        done = found.end()
    return "".join([*parts, text[done:]])


def _line_at(text: str, at: int) -> tuple[int, int]:
    """Return the start and end of the line around an offset, or of a part of a long line."""
    earliest = max(0, at - MAX_LINE_CHARS // 2)
    start = max(earliest, text.rfind("\n", earliest, at) + 1)
    end = text.find("\n", at, start + MAX_LINE_CHARS)
    return start, end if end >= 0 else start + MAX_LINE_CHARS
