"""Each rank uses libraries that lock files in the checkpoint directory, and prints what it sees.

In the first run, the ranks stop halfway until they are interrupted.
"""

import os
import signal
import sqlite3
import threading
from contextlib import closing
from pathlib import Path

import datasets
import filelock
import optuna
from optuna.storages.journal import JournalFileBackend, JournalFileOpenLock, JournalStorage

RANK = os.environ["INTERTIE_NODE_RANK"]
NODES = int(os.environ["INTERTIE_NODES"])
STEPS = 10


def meet(name: str) -> None:
    name += os.environ["INTERTIE_RUN"]
    Path(f"{name}-{RANK}").touch()
    while len(list(Path().glob(f"{name}-*"))) < NODES:
        threading.Event().wait(0.05)


def add_one(lock: filelock.BaseFileLock, path: Path) -> None:
    with lock:
        path.write_text(str(int(path.read_text()) + 1 if path.exists() else 1))


def open_studies() -> list[optuna.Study]:
    with filelock.FileLock("studies.lock"):
        storages = (
            "sqlite:///study.db?timeout=100",
            JournalStorage(JournalFileBackend("first.log")),
            JournalStorage(JournalFileBackend("second.log", JournalFileOpenLock("second.log"))),
        )
        return [
            optuna.create_study(study_name="s", storage=each, load_if_exists=True)
            for each in storages
        ]


def squares() -> int:
    """All ranks prepare the same cache at once."""
    rows = datasets.load_dataset("csv", data_files="rows.csv", split="train", cache_dir="cache")
    return int(sum(rows.map(lambda row: {"square": row["n"] ** 2})["square"]))


os.chdir(os.environ["INTERTIE_CHECKPOINT_DIR"])
optuna.logging.set_verbosity(optuna.logging.ERROR)
if RANK == "0" and not Path("rows.csv").exists():
    Path("rows.csv").write_text("n\n" + "".join(f"{n}\n" for n in range(1000)))
meet("started")
total = squares()
studies = open_studies()
with closing(sqlite3.connect("steps.db", timeout=100, isolation_level=None)) as database:
    database.execute("CREATE TABLE IF NOT EXISTS steps (rank TEXT)")
    ((done,),) = database.execute("SELECT count(*) FROM steps WHERE rank = ?", (RANK,))
    for step in range(done, STEPS):
        if step == STEPS // 2 and os.environ["INTERTIE_RUN"] == "1":
            meet("paused")
            print("paused", flush=True)
            signal.pause()
        add_one(filelock.FileLock("hard.lock"), Path("hard"))
        add_one(filelock.SoftFileLock("soft.lock"), Path("soft"))
        for study in studies:
            study.optimize(lambda trial: trial.suggest_float("x", 0, 1), n_trials=1)
        database.execute("INSERT INTO steps VALUES (?)", (RANK,))
    meet("finished")
    ((steps,),) = database.execute("SELECT count(*) FROM steps")
trials = [len(each.get_trials(states=[optuna.trial.TrialState.COMPLETE])) for each in studies]
print(total, steps, Path("hard").read_text(), Path("soft").read_text(), *trials)
