"""Train a small network with DistributedDataParallel, and resume from a checkpoint.

Each batch depends only on the step and the rank, and the checkpoint includes the optimizer. The
final weights are therefore the same, however often the training is interrupted.
"""

import argparse
import hashlib
import os
import time
from pathlib import Path

import torch

SAVE_EVERY = 10
LAST_STEPS = 20
LAST_STEPS_BYTES = 60 << 30
"""The device memory that the last steps pretend to need, as if their sequences were longer."""


def allocate(size: int) -> None:
    """Raise the error that CUDA would raise if the simulated device is smaller than `size`."""
    capacity = int(os.environ.get("INTERTIE_SIMULATED_MEMORY", str(size)).split(",")[0])
    if size > capacity:
        raise torch.OutOfMemoryError(
            f"CUDA out of memory. Tried to allocate {size / 2**30:.2f} GiB. "
            f"GPU 0 has a total capacity of {capacity / 2**30:.2f} GiB."
        )


def main() -> None:
    """Train, print the digest of the weights, and save them on rank 0."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=os.environ.get("STEPS", "600"))
    parser.add_argument(
        "--pause",
        type=float,
        default=os.environ.get("PAUSE", "0.5"),
        help="seconds to wait in each step",
    )
    options = parser.parse_args()
    torch.distributed.init_process_group("gloo")
    rank = torch.distributed.get_rank()
    torch.manual_seed(0)
    network = torch.nn.Sequential(torch.nn.Linear(8, 32), torch.nn.Tanh(), torch.nn.Linear(32, 1))
    optimizer = torch.optim.Adam(network.parameters(), lr=0.01)
    checkpoint, done = Path(os.environ["INTERTIE_CHECKPOINT_DIR"]) / "last.pt", 0
    if checkpoint.exists():
        done, weights, moments = torch.load(checkpoint)
        network.load_state_dict(weights)
        optimizer.load_state_dict(moments)
    print(f"rank {rank} starts after step {done}", flush=True)
    model = torch.nn.parallel.DistributedDataParallel(network)

    for step in range(done + 1, options.steps + 1):
        if step > options.steps - LAST_STEPS:
            allocate(LAST_STEPS_BYTES)
        inputs = torch.randn(64, 8, generator=torch.Generator().manual_seed(1_000 * step + rank))
        loss = torch.nn.functional.mse_loss(model(inputs), inputs.sin().sum(1, keepdim=True))
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        time.sleep(options.pause)
        if step % SAVE_EVERY == 0:
            print(f"step {step}: loss {loss.item():.4f}", flush=True)
            if rank == 0:
                partial = checkpoint.with_suffix(".tmp")
                torch.save((step, network.state_dict(), optimizer.state_dict()), partial)
                partial.replace(checkpoint)

    flat = torch.nn.utils.parameters_to_vector(network.parameters()).detach()
    print(f"weights {hashlib.sha256(flat.numpy().tobytes()).hexdigest()}", flush=True)
    if rank == 0:
        torch.save(network.state_dict(), Path(os.environ["INTERTIE_OUTPUT_DIR"]) / "weights.pt")
    torch.distributed.destroy_process_group()


if __name__ == "__main__":
    main()
