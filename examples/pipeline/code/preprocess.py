"""Normalize a text file, or a directory of them, and split the lines into three sets."""

import os
import re
from pathlib import Path

corpus, out = Path(os.environ["INTERTIE_DATA_CORPUS"]), Path(os.environ["INTERTIE_OUTPUT_DIR"])
files = sorted(corpus.rglob("*.txt")) if corpus.is_dir() else [corpus]
texts = (line for file in files for line in file.read_text(encoding="utf-8").splitlines())
lines = [line for text in texts if (line := re.sub("[^a-z]+", " ", text.lower()).strip())]

(out / "splits").mkdir()
sets = {
    "splits/train.txt": [line for i, line in enumerate(lines) if i % 10 < 8],
    "splits/validation.txt": lines[8::10],
    "test.txt": lines[9::10],
}
for name, selected in sets.items():
    (out / name).write_text(" ".join(selected), encoding="utf-8")
    print(f"{name}: {len(selected)} lines")
