"""Add one number from each process with JAX. Arguments: COORDINATOR PROCESSES PROCESS_ID."""

import os
import sys

import jax
from jax.experimental.multihost_utils import process_allgather

jax.distributed.initialize(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
size = jax.process_count()
total = process_allgather(jax.process_index() + 1).sum()
assert total == size * (size + 1) // 2 > 1
print(f"sum {total} on node {os.getenv('NODE_RANK')}")
