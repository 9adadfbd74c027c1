"""The second step of a pipeline. It counts and adds the samples of the first."""

import os
from pathlib import Path

samples = Path(os.environ["INTERTIE_DATA_SAMPLES"]).glob("*/*.sample")
numbers = [int(path.read_text()) for path in samples]
Path("total.txt").write_text(f"{len(numbers)} samples, sum {sum(numbers)}\n")
