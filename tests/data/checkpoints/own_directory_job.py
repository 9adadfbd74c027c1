"""A character-level transformer with the habits of nanoGPT. It knows nothing about Intertie.

It overwrites out/ckpt.pt in place, handles no signal, and resumes only with --init_from=resume.
"""

import signal
import sys
from pathlib import Path

import torch
from torch import nn

BLOCK = 16
WIDTH = 32

text = torch.tensor(list(Path(__file__).read_bytes()))
embed = nn.Embedding(256, WIDTH)
block = nn.TransformerEncoderLayer(WIDTH, 2, 64, batch_first=True)
head = nn.Linear(WIDTH, 256)
model = nn.ModuleList([embed, block, head])
optimizer = torch.optim.AdamW(model.parameters())
mask = nn.Transformer.generate_square_subsequent_mask(BLOCK)

Path("out").mkdir(exist_ok=True)
first = 0
if "--init_from=resume" in sys.argv:
    saved = torch.load("out/ckpt.pt")
    model.load_state_dict(saved["model"])
    optimizer.load_state_dict(saved["optimizer"])
    first = saved["step"] + 1

for step in range(first, 100):
    batch = text[torch.randint(len(text) - BLOCK, (8, 1)) + torch.arange(BLOCK + 1)]
    logits = head(block(embed(batch[:, :-1]), mask))
    loss = nn.functional.cross_entropy(logits.transpose(1, 2), batch[:, 1:])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    if step % 20 == 19:
        state = {"model": model.state_dict(), "optimizer": optimizer.state_dict(), "step": step}
        torch.save(state, "out/ckpt.pt")
    print(f"step={step} loss={loss.item():.3f}", flush=True)
    if step == 20 and not first:
        signal.pause()  # Wait for the test to interrupt the first run.
