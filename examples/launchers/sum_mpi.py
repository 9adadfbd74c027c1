"""Add one number from each process with MPI."""

import os

from mpi4py import MPI

world = MPI.COMM_WORLD
total = world.allreduce(world.rank + 1)
assert total == world.size * (world.size + 1) // 2 > 1
print(f"sum {total} on node {os.getenv('NODE_RANK')}")
