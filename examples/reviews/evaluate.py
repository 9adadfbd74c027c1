"""Keep the best model of the sweep. This file has a bug, which the tutorial repairs."""

import json
import os
import shutil
from pathlib import Path

import joblib

reviews = json.loads(Path(os.environ["INTERTIE_DATA_VALIDATION"]).read_text())
accuracy = {}
for path in sorted(Path(os.environ["INTERTIE_DATA_MODELS"]).glob("*/model.joblib")):
    model = joblib.load(path)
    accuracy[path] = model.score(reviews["text"], reviews["labels"])
    print(f"C={model[-1].C:g}: accuracy {accuracy[path]:.2f}")
best = max(accuracy, key=accuracy.get)
shutil.copyfile(best, Path(os.environ["INTERTIE_OUTPUT_DIR"], "best.joblib"))
