"""Choose the model with the lowest validation loss, and measure it on the test set."""

import json
import os
from pathlib import Path

from train import bits_per_character

# An array's outputs have one directory for each member.
files = Path(os.environ["INTERTIE_DATA_MODELS"]).glob("*/model.json")
models = {int(file.parent.name): json.loads(file.read_bytes()) for file in files}
index, best = min(models.items(), key=lambda item: item[1]["loss"])
test = Path(os.environ["INTERTIE_DATA_TEST"]).read_text(encoding="utf-8")
report = {
    "models": len(models),
    "best": {"index": index, "order": best["order"], "smoothing": best["smoothing"]},
    "test_loss": round(bits_per_character(best, test), 3),
}
out = Path(os.environ["INTERTIE_OUTPUT_DIR"])
(out / "report.json").write_text(json.dumps(report), encoding="utf-8")
print(json.dumps(report))
