"""Train a model, and break its GPU. The training resumes from its checkpoint in another region."""

import json
import re

from examples.demo.session import HERE, Session
from intertie import load_spec
from intertie.base.timeouts import scaled
from intertie.errors import Reason, error
from intertie.model.states import FailureClass, TaskState
from intertie.model.task import Task

FILE = "train.yaml"
UNSAVED_WORK = re.compile(r"checkpoint at step \d+\n(epoch .*\n){2,}\Z")
"""Matches a log with a checkpoint, and then work that a failure would destroy."""


def train_through_fault(session: Session) -> Task:
    """Return the finished training. Its first run has failed."""
    report = session.report
    report.step("7. A GPU fails under a real training, which computes on your CPU")
    name = session.submit(FILE, *_slower_pace())

    def node_with_unsaved_work() -> str | None:
        task, log = _progress(session, name)
        if task.is_final:
            raise error(Reason.WRONG_STATE, "The training ended before the demo broke its GPU.")
        return task.runs[-1].node if UNSAVED_WORK.search(log) else None

    def finished() -> Task | None:
        task, _ = _progress(session, name)
        return task if task.is_final else None

    node = report.until("the first checkpoint", node_with_unsaved_work)
    session.intertie(f"dev fault {node} xid 79")
    task = report.until("the training to finish", finished)
    failed, last = task.runs[0], task.runs[-1]
    report.check(
        failed.failure_class is FailureClass.HARDWARE and failed.lost_ms > 0,
        f"{failed.region}: {failed.message.partition(f'{node}: ')[2]}. "
        f"{failed.lost_ms / 1000:.1f}s of work is lost.",
    )
    outputs = session.layout.root / "outputs"
    session.client.download_outputs(name, outputs)
    accuracy = json.loads((outputs / "metrics.json").read_text())["test_accuracy"]
    resumed = re.findall(r"resumed from step (\d+)", session.log(name)) or ["0"]
    report.check(
        last.region != failed.region and int(resumed[-1]) > 0 and accuracy > 0.9,
        f"It resumed in {last.region} from epoch {resumed[-1]}, and ended {accuracy:.1%} accurate.",
    )
    return task


def _slower_pace() -> list[str]:
    """Return the options that keep a training on a slow federation from ending too early."""
    if scaled(1) == 1:
        return []
    command = list(load_spec(HERE / FILE).run.command)
    for option in ("--pace", "--checkpoint-every"):
        index = command.index(option) + 1
        command[index] = f"{scaled(float(command[index])):g}"
    return ["--set", f"run.command={json.dumps(command)}"]


def _progress(session: Session, name: str) -> tuple[Task, str]:
    """Show the last epoch. Return the task, and its log if it is running."""
    task = session.task(name)
    log = session.log(name) if task.state is TaskState.RUNNING else ""
    if epochs := re.findall(r"epoch .*", log):
        session.report.progress(f"{task.runs[-1].region}: {epochs[-1]}")
    return task, log
