"""Add one number from each process with Accelerate."""

import os

import torch
from accelerate import Accelerator

accelerator = Accelerator()
size = accelerator.num_processes
own = torch.tensor(accelerator.process_index + 1, device=accelerator.device)
total = accelerator.reduce(own, "sum").item()
assert total == size * (size + 1) // 2 > 1
print(f"sum {total} on node {os.getenv('NODE_RANK')}")
accelerator.end_training()
