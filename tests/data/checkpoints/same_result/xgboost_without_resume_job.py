"""XGBoost with a cached data set. It appends a row for each round, and never loads its saves."""

import os
from pathlib import Path

import numpy as np
import xgboost as xgb

cache = Path("data.npy")
if not cache.exists():
    np.save(cache, np.random.default_rng(0).normal(size=(64, 4)))
x = np.load(cache)
data = xgb.DMatrix(x, x.sum(axis=1))


class Report(xgb.callback.TrainingCallback):
    def before_iteration(self, model, epoch, evals_log):
        print(f"step {epoch}:", flush=True)

    def after_iteration(self, model, epoch, evals_log):
        with Path(os.environ["INTERTIE_OUTPUT_DIR"], "rows.txt").open("a") as rows:
            print(epoch, evals_log["train"]["rmse"][-1], file=rows)


saves = xgb.callback.TrainingCheckPoint(os.environ["INTERTIE_CHECKPOINT_DIR"], interval=1)
xgb.train({"max_depth": 3}, data, 16, evals=[(data, "train")], callbacks=[saves, Report()])
