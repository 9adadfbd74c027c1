"""XGBoost in a script that knows nothing of Intertie. Its numbered saves in `out` keep growing."""

from pathlib import Path

import numpy as np
import xgboost as xgb

directory = Path("out")
directory.mkdir(exist_ok=True)

saves = sorted(directory.glob("model_*.ubj"), key=lambda path: int(path.stem.split("_")[1]))
booster = xgb.Booster(model_file=saves[-1]) if saves else None
done = booster.num_boosted_rounds() if saves else 0


class Report(xgb.callback.TrainingCallback):
    def before_iteration(self, model, epoch, evals_log):
        print(f"step {model.num_boosted_rounds()}:", flush=True)


x = np.random.default_rng(0).normal(size=(64, 4))
data = xgb.DMatrix(x, x.sum(axis=1))
booster = xgb.train(
    {"max_depth": 3},
    data,
    num_boost_round=16 - done,
    evals=[(data, "train")],
    xgb_model=booster,
    callbacks=[xgb.callback.TrainingCheckPoint(directory, interval=1), Report()],
)
booster.save_model(directory / "final.json")
