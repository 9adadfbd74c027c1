"""torch.distributed.checkpoint. It loads the newest directory without checking it."""

import os
from pathlib import Path

import torch
import torch.distributed.checkpoint as dcp

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
weights = torch.zeros(100_000)
start = max((int(path.name[5:]) for path in directory.glob("step-*")), default=0)
if start:
    dcp.load({"weights": weights}, checkpoint_id=directory / f"step-{start}")
for step in range(start, 16):
    print(f"step {step}:", flush=True)
    weights = weights / 2 + step
    if step % 2 == 1:
        dcp.save({"weights": weights}, checkpoint_id=directory / f"step-{step + 1}")
Path(os.environ["INTERTIE_OUTPUT_DIR"], "weight.txt").write_text(str(weights[0].item()))
