"""A script that appends rows and saves its position, but whose author forgot to load it."""

import json
import os
from pathlib import Path

position = Path(os.environ["INTERTIE_CHECKPOINT_DIR"], "position.json")
with Path(os.environ["INTERTIE_OUTPUT_DIR"], "rows.txt").open("a") as rows:
    for step in range(16):
        print(f"step {step}:", flush=True)
        print(f"row {step}", file=rows, flush=True)
        position.write_text(json.dumps({"step": step + 1}))
