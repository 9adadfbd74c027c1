"""Data-parallel training under torchrun. Rank 0 saves, and all ranks load."""

import os
from pathlib import Path

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
rank = dist.get_rank()
path = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "last.pt")
start, weights = torch.load(path) if path.exists() else (0, torch.zeros(1_000))
for step in range(start, 16):
    if rank == 0:
        print(f"step {step}:", flush=True)
    gradient = torch.full_like(weights, step + rank)
    dist.all_reduce(gradient)
    weights = weights / 2 + gradient
    if rank == 0 and step % 2 == 1:
        torch.save((step + 1, weights), path)
Path(os.environ["INTERTIE_OUTPUT_DIR"], f"weight-{rank}.txt").write_text(str(weights[0].item()))
dist.destroy_process_group()
