"""Orbax, which saves in the background into a temporary directory and deletes old steps."""

import json
import os
from pathlib import Path

import numpy as np
import orbax.checkpoint as ocp

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])

state = {"weights": np.arange(8.0), "momentum": np.zeros(8)}
options = ocp.CheckpointManagerOptions(max_to_keep=2)
with (
    ocp.CheckpointManager(directory, options=options) as manager,
    (directory / "metrics.json").open("a") as metrics,
):
    start = manager.latest_step() or 0
    if start:
        state = manager.restore(start, args=ocp.args.StandardRestore(state))
    for step in range(start, 16):
        print(f"step {step}:", flush=True)
        momentum = 0.9 * state["momentum"] + state["weights"]
        state = {"weights": state["weights"] - 0.1 * momentum, "momentum": momentum}
        print(json.dumps({"step": step, "sum": state["weights"].sum()}), file=metrics, flush=True)
        if step % 2 == 1:
            manager.save(step + 1, args=ocp.args.StandardSave(state))
            manager.wait_until_finished()
(output / "weights.txt").write_text(str(state["weights"].tolist()))
