"""Keras with its CSV logger and its backup callback, which overwrites two files in each epoch."""

import os
from pathlib import Path

import keras
import numpy as np

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])

keras.utils.set_random_seed(0)
x = np.random.default_rng(0).normal(size=(16, 4))
model = keras.Sequential([keras.Input((4,)), keras.layers.Dense(1)])
model.compile(optimizer="adam", loss="mse")
callbacks = [
    keras.callbacks.CSVLogger(directory / "training.csv", append=True),
    keras.callbacks.BackupAndRestore(str(directory / "backup")),
    keras.callbacks.LambdaCallback(lambda epoch, logs: print(f"step {epoch}:", flush=True)),
]
model.fit(x, x.sum(axis=1), epochs=16, shuffle=False, callbacks=callbacks)
model.save(output / "model.keras")
(output / "weights.txt").write_text(str([each.tolist() for each in model.get_weights()]))
