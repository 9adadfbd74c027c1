"""A plain loop that overwrites one file with torch.save."""

import os
from pathlib import Path

import torch

path = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "last.pt")
start, weights = torch.load(path) if path.exists() else (0, torch.zeros(100_000))
for step in range(start, 16):
    print(f"step {step}:", flush=True)
    weights = weights / 2 + step
    if step % 2 == 1:
        torch.save((step + 1, weights), path)
Path(os.environ["INTERTIE_OUTPUT_DIR"], "weight.txt").write_text(str(weights[0].item()))
