"""A loop that logs to MLflow on SQLite, beside a save that overwrites two files.

New weights load cleanly beside an old optimizer, and give a wrong result. The best model is the
first one.
"""

import os
import pickle
from pathlib import Path

import mlflow
import numpy as np

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])
mlflow.set_tracking_uri(f"sqlite:///{directory}/mlflow.db")

weights = np.arange(8.0)
state = {"step": 0, "momentum": np.zeros(8), "best": np.inf, "run": None}
if (directory / "optimizer.pkl").exists():
    weights = np.load(directory / "model.npz")["weights"]
    state = pickle.loads((directory / "optimizer.pkl").read_bytes())

with mlflow.start_run(state["run"]) as run:
    mlflow.log_param("rate", 0.1)
    for step in range(state["step"], 16):
        print(f"step {step}:", flush=True)
        state["momentum"] = 0.9 * state["momentum"] + weights
        weights = weights + 0.1 * state["momentum"]
        mlflow.log_metric("loss", weights.sum(), step=step)
        if weights.sum() < state["best"]:
            state["best"] = weights.sum()
            np.save("best.npy", weights)
        if step % 2 == 1:
            state.update(step=step + 1, run=run.info.run_id)
            np.savez(directory / "model.npz", weights=weights)
            (directory / "optimizer.pkl").write_bytes(pickle.dumps(state))

history = mlflow.MlflowClient().get_metric_history(run.info.run_id, "loss")
(output / "loss.txt").write_text("".join(f"{each.step} {each.value}\n" for each in history))
