"""Tasks that submit other tasks."""

import os
from pathlib import Path
from typing import Any

from intertie.base.values import changed
from intertie.model.spec import TaskSpec
from intertie.model.task import Task
from intertie.sdk.client import Client
from intertie.sdk.contexts import Context
from intertie.sdk.run_connection import RunConnection
from tests.support.cluster import SMALL, RealCluster, User

PIPELINE = """
set -e
mkdir project; cd project
echo "${WORD:-code}" > word
head -c 3000000 /dev/urandom > large
cat > pipeline.yaml <<'END'
name: inner-sweep
array: 2
resources: {cpu: 0.2, memory: 64MiB, disk: 64MiB}
run:
  workdir: .
  shell: true
  command: echo "$(cat word)-$INTERTIE_ARRAY_INDEX" > "$INTERTIE_OUTPUT_DIR/part"
---
name: inner-sum
resources: {cpu: 0.2, memory: 64MiB, disk: 64MiB}
data: [{name: parts, uri: "task:inner-sweep"}]
run:
  shell: true
  command: |
    echo sum: $(cat "$INTERTIE_DATA_PARTS"/*/part) | tee "$INTERTIE_OUTPUT_DIR/sum"
END
intertie submit pipeline.yaml --follow
"""
"""Uploads a directory for a sweep and its evaluation, which prints `sum: code-0 code-1`."""


def submitter(user: User, script: str, **fields: Any) -> TaskSpec:
    """Return a task that may submit, and is large enough for the command."""
    spec = user.spec(script, allow_submit=True, attempts=1, **fields)
    return changed(spec, resources=changed(SMALL, cpu=1000, memory=512 << 20))


def client_of_run(cluster: RealCluster, task: Task) -> Client:
    """Connect to the socket of a running task, as the operator of its node can."""
    walked = (Path(path) for path, _, files in os.walk(cluster.layout.root) if "api.sock" in files)
    (socket,) = (path / "api.sock" for path in walked if path.name.startswith(task.id))
    endpoint = Context(name="run", endpoint=str(socket), identity="").federation()
    return Client(RunConnection(endpoint), project=task.project)
