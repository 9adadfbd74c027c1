"""Add one number from each process with torch.distributed."""

import os

import torch
import torch.distributed as dist

dist.init_process_group("gloo")
size = dist.get_world_size()
total = torch.tensor(dist.get_rank() + 1)
dist.all_reduce(total)
assert total.item() == size * (size + 1) // 2 > 1
print(f"sum {total.item()} on node {os.getenv('NODE_RANK')}")
dist.destroy_process_group()
