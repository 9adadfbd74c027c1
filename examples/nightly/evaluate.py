"""Score the answers of a small model, and fail if too few are right."""

import json
import os
import sys
from pathlib import Path

CASES = {"good film": True, "not good": False, "dull plot": False, "good cast": True}

accuracy = sum(("good" in text) == label for text, label in CASES.items()) / len(CASES)
result = {"night": os.environ["INTERTIE_SCHEDULED_TIME"], "accuracy": accuracy}
Path(os.environ["INTERTIE_OUTPUT_DIR"], "result.json").write_text(json.dumps(result))
print(result)
sys.exit(0 if accuracy >= float(os.environ.get("MIN_ACCURACY", "0.7")) else 3)
