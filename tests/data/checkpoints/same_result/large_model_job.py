"""A fit whose only result is a model of 16 MiB, which it saves in the checkpoint directory."""

import os
from pathlib import Path

import numpy as np

generator = np.random.default_rng(0)
weights = np.zeros(2 << 20)
for step in range(16):
    print(f"step {step}:", flush=True)
    weights += generator.normal(size=weights.size)
np.save(Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "model.npy"), weights)
