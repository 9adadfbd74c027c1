"""Overwrite one file with torch.save."""

import os
import signal
from pathlib import Path

import torch

directory = os.environ["INTERTIE_CHECKPOINT_DIR"]


def report(step):
    print(f"step={step} ")
    if step == 35 and os.environ["INTERTIE_RUN"] == "1":
        signal.pause()  # until the test evicts the task


path = Path(directory, "last.pt")
model, start = torch.nn.Linear(256, 256), 0
optimizer = torch.optim.Adam(model.parameters())
if path.exists():
    weights, moments, start = torch.load(path)
    model.load_state_dict(weights)
    optimizer.load_state_dict(moments)
for step in range(start, 100):
    report(step)
    optimizer.zero_grad()
    model(torch.randn(8, 256)).square().mean().backward()
    optimizer.step()
    if step % 10 == 9:
        torch.save((model.state_dict(), optimizer.state_dict(), step + 1), path)
