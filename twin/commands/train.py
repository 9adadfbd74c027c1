"""`intertie admin twin train`: learn a score for a region's queue order."""

import hashlib
from pathlib import Path
from typing import Annotated

import msgspec
from rich.console import Console
from rich.progress import Progress
from typer import Argument, Option

from intertie.base.clock import SystemClock
from intertie.base.interfaces import NS_PER_MS
from intertie.cli.options import Format, Output
from intertie.cli.printing import print_fields, print_structured, should_show_progress
from intertie.errors import invalid
from intertie.formats.snapshot_file import load_snapshot, write_file
from intertie.model.units import parse_millis
from intertie.rules.scheduling.learned import LearnedPolicy, period_of

_MAX_EPISODES = 1_000


def train(
    file: Annotated[Path, Argument(metavar="SNAPSHOT", help="From `snapshot` or `import`.")],
    out: Annotated[Path, Argument(metavar="POLICY_FILE", help="The JSON file to write.")],
    time: Annotated[str, Option(help="How long to train on one core; at least one step.")] = "10m",
    episode: Annotated[str, Option(help="The period that one simulation covers.")] = "2d",
    seed: Annotated[int, Option(min=0, max=2**32 - 1, help="The random seed.")] = 0,
    output: Output = Format.TABLE,
) -> None:
    """Train a policy for a region's queue order by reinforcement learning.

    Example: intertie admin twin train week.json policy.json --time 30m
    """
    budget_ms, episode_ms = parse_millis(time, "--time"), parse_millis(episode, "--episode")
    if not out.parent.is_dir() or out.is_dir() or out == file:
        raise invalid(str(out), "must be a file in an existing directory, and not the snapshot")
    snapshot = load_snapshot(file)
    if not snapshot.arrivals:
        raise invalid(str(file), "has no tasks", remedy="Capture a longer period.")
    if len(snapshot.regions) != 1:
        remedy = "Take the snapshot with --pool, or import a trace."
        raise invalid(str(file), "must have exactly one region", remedy=remedy)
    if episode_ms * _MAX_EPISODES <= snapshot.duration_ms:
        raise invalid("--episode", f"must be more than 1/{_MAX_EPISODES} of the snapshot's period")
    from twin.learning.episodes import cut_episode
    from twin.learning.training import PAIRS_PER_STEP, Trainer

    episode_ms = min(episode_ms, snapshot.duration_ms + 1)
    starts = range(0, snapshot.duration_ms + 1, episode_ms)
    trainer = Trainer([cut_episode(snapshot, start, episode_ms) for start in starts], seed)
    clock = SystemClock()
    started_ns = clock.now().boot_ns
    with Progress(console=Console(stderr=True), disable=not should_show_progress()) as progress:
        bar = progress.add_task("", total=budget_ms)
        elapsed_ms = 0
        while elapsed_ms < budget_ms or trainer.pairs < PAIRS_PER_STEP:
            trainer.run_pair()
            elapsed_ms = (clock.now().boot_ns - started_ns) // NS_PER_MS
            progress.update(bar, completed=elapsed_ms, description=f"{trainer.pairs} pairs")
    policy = LearnedPolicy(
        version=2,
        trained_ms=period_of(snapshot),
        fingerprint=hashlib.sha256(msgspec.json.encode(snapshot)).hexdigest(),
        score=trainer.score,
    )
    write_file(out, msgspec.json.encode(policy))
    summary = {"policy": str(out), "pairs": trainer.pairs, "data": policy.fingerprint}
    if output.is_structured:
        print_structured(summary, output)
    else:
        print_fields([(name, str(value)) for name, value in summary.items()])
