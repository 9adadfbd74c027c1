"""Residency verdicts: `python bench/residency.py [--cases 1000000] [-o json]`.

agree    generated cases (policy, what a task asks, place, day) on which the table and the dumb
         evaluator give the same verdict by the same rule; any other ends with 1.
policy   a policy of 5,000 lines (a rule has four): reading it, its table, and a verdict, for places
         that were never asked about and again; then verdicts of the plain evaluator on it.
fast     verdicts a second of the table, dumb those of the plain one, on one core, the same cases.
"""

import argparse
import random
import sys
import time
from collections.abc import Iterator, Sequence

from bench.harness import Figure, Report
from intertie.residency import Source, Want, decide
from intertie.sdk.policy.file import parse_policy
from tests.support.residency_reference import dumb_ruling, random_cases

CASES = 1_000_000
PART = 20_000
LINES, ZONES = 5_000, 100
COUNTRIES = ("DE", "FR", "NL", "CN", "US", "GB", "JP", "IN", "BR", "ZA")
DAY = "2026-12-01"


def main(arguments: Sequence[str]) -> int:
    """Compare and measure."""
    parser = argparse.ArgumentParser(prog="python bench/residency.py", description=__doc__)
    parser.add_argument("--cases", type=int, default=CASES)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("-o", "--output", choices=("table", "json"), default="table")
    options = parser.parse_args(arguments)
    told = Report("residency", options.output == "json")
    differ, done, fast_s, dumb_s = 0, 0, 0.0, 0.0
    rng = random.Random(options.seed)
    while done < options.cases:
        cases = list(random_cases(rng, min(PART, options.cases - done)))
        begun = time.perf_counter()
        fast = [decide(*case) for case in cases]
        between = time.perf_counter()
        dumb = [dumb_ruling(*case) for case in cases]
        dumb_s += time.perf_counter() - between
        fast_s += between - begun
        pairs = zip(cases, fast, dumb, strict=True)
        for case, ours, its in pairs:
            if (ours.allowed, ours.rule) != its:
                differ += 1
                print(f"differ: {case}: {ours} against {its}", file=sys.stderr)
        done += len(cases)
    told.add(Figure("agree", done - differ, f"cases of {done}"))
    told.add(Figure("fast_per_s", done / fast_s, "1/s"))
    told.add(Figure("dumb_per_s", done / dumb_s, "1/s"))
    large_policy(told)
    return 1 if differ else 0


def large_policy(to: Report) -> None:
    """A policy of 5,000 lines: how long it takes to read, and what a verdict costs."""
    text = "\n".join(_lines())
    begun = time.perf_counter()
    policy = parse_policy(text.encode())
    read_s = time.perf_counter() - begun
    sha = policy.sha256
    to.add(Figure("policy_lines", text.count("\n") + 1, f"lines, sha {sha[:8]}"))
    to.add(Figure("policy_read_ms", read_s * 1e3, "ms"))
    rng = random.Random(1)
    places = [f"{rng.choice(COUNTRIES)}/site-{number}" for number in range(2_000)]
    wants = [
        Want(
            within=(f"zone-{rng.randrange(ZONES)}",),
            data_class=f"class-{rng.randrange(ZONES)}",
            sources=(Source("data", (rng.choice(COUNTRIES),), f"class-{rng.randrange(ZONES)}"),),
        )
        for _ in places
    ]
    pairs = list(zip(wants, places, strict=True))
    begun = time.perf_counter()
    decide(policy, *pairs[0], DAY)
    to.add(Figure("policy_first_ms", (time.perf_counter() - begun) * 1e3, "ms", "makes the table"))
    for name in ("policy_new_place_us", "policy_verdict_us"):
        begun = time.perf_counter()
        ours = [decide(policy, *pair, DAY) for pair in pairs]
        to.add(Figure(name, (time.perf_counter() - begun) / len(pairs) * 1e6, "us"))
    begun = time.perf_counter()
    dumb = [dumb_ruling(policy, *pair, DAY) for pair in pairs]
    to.add(Figure("policy_dumb_us", (time.perf_counter() - begun) / len(pairs) * 1e6, "us"))
    assert all((r.allowed, r.rule) == d for r, d in zip(ours, dumb, strict=True)), "they differ"


def _lines() -> Iterator[str]:
    """A policy as people write it: zones, classes, and rules of four lines each."""
    yield "zones:"
    for number in range(ZONES):
        members = ", ".join(f'"{COUNTRIES[(number + k) % len(COUNTRIES)]}"' for k in range(4))
        yield f"  zone-{number}: [{members}]"
    yield "data_classes:"
    yield from (f"  class-{number}: One of many." for number in range(ZONES))
    yield "transfers:"
    for number in range((LINES - 3 - 2 * ZONES) // 4):
        yield f"  - name: rule-{number}"
        yield f"    data: [class-{number % ZONES}]"
        yield f"    from: [zone-{number * 7 % ZONES}]"
        yield f"    to: [zone-{number * 11 % ZONES}]"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
