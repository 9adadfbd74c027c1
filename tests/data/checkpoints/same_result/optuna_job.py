"""An Optuna study whose only state is a SQLite database. Each trial leaves an output."""

import json
import os
from pathlib import Path

import optuna

directory = Path(os.environ["INTERTIE_CHECKPOINT_DIR"])
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])
study = optuna.create_study(
    study_name="study",
    storage=f"sqlite:///{directory}/study.db",
    sampler=optuna.samplers.RandomSampler(seed=0),
    load_if_exists=True,
)


def completed():
    return len(study.get_trials(states=[optuna.trial.TrialState.COMPLETE]))


def objective(trial):
    print(f"step {completed()}:", flush=True)
    x = trial.suggest_float("x", -10, 10)
    (output / f"trial-{trial.number}.json").write_text(json.dumps({"x": x}))
    return (x - 2) ** 2


study.optimize(objective, n_trials=16 - completed())
rows = [f"{trial.number} {trial.state.name} {trial.value}\n" for trial in study.trials]
(output / "trials.txt").write_text("".join(rows))
