"""Fit a linear model with DistributedDataParallel. Each rank has its own data."""

import os

import torch

STEPS = 100


def main() -> None:
    """Train, and save the weights on rank 0."""
    on_gpu = torch.cuda.is_available()
    device = torch.device(f"cuda:{os.environ['LOCAL_RANK']}" if on_gpu else "cpu")
    torch.distributed.init_process_group("nccl" if on_gpu else "gloo")
    rank, ranks = torch.distributed.get_rank(), torch.distributed.get_world_size()
    torch.manual_seed(rank)
    inputs = torch.randn(256, 4, device=device)
    targets = inputs @ torch.tensor([[1.0], [2.0], [3.0], [4.0]], device=device)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(4, 1).to(device))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(STEPS):
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(inputs), targets).backward()
        optimizer.step()
    weights = [round(weight, 2) for weight in model.module.weight[0].tolist()]
    print(f"rank {rank} of {ranks}: weights {weights}")
    if rank == 0:
        torch.save(model.module.state_dict(), f"{os.environ['INTERTIE_OUTPUT_DIR']}/model.pt")
    torch.distributed.destroy_process_group()


if __name__ == "__main__":
    main()
