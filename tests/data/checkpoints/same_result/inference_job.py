"""Batch inference that appends rows to its output, and saves its position every two batches."""

import json
import os
from pathlib import Path

position = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "position.json")
output = Path(os.environ["INTERTIE_OUTPUT_DIR"])

start = json.loads(position.read_text())["batch"] if position.exists() else 0
if start == 0:
    (output / "labels.txt").write_text("cat\ndog\nbird\n")
with (output / "predictions.jsonl").open("a") as predictions:
    for batch in range(start, 16):
        print(f"step {batch}:", flush=True)
        for row in range(batch * 5, batch * 5 + 5):
            predictions.write(json.dumps({"row": row, "label": row % 3}) + "\n")
        predictions.flush()
        if batch % 2 == 1:
            position.write_text(json.dumps({"batch": batch + 1}))
