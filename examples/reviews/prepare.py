"""Split film reviews into a training set and a validation set."""

import json
import os
from pathlib import Path

from sklearn.model_selection import train_test_split

with Path(os.environ["INTERTIE_DATA_REVIEWS"]).open(encoding="utf-8") as lines:
    reviews = [json.loads(line) for line in lines]
train, validation = train_test_split(reviews, test_size=0.2, random_state=0)
for name, rows in ("train", train), ("validation", validation):
    columns = {column: [row[column] for row in rows] for column in ("text", "label")}
    Path(os.environ["INTERTIE_OUTPUT_DIR"], f"{name}.json").write_text(json.dumps(columns))
    print(f"{name}: {len(rows)} reviews")
