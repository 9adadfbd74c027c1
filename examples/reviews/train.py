"""Train a classifier. The sweep sets C, the inverse strength of its regularization."""

import json
import os
from pathlib import Path

import joblib
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline

reviews = json.loads(Path(os.environ["INTERTIE_DATA_TRAIN"]).read_text())
model = make_pipeline(TfidfVectorizer(), LogisticRegression(C=float(os.environ["C"])))
model.fit(reviews["text"], reviews["label"])
joblib.dump(model, Path(os.environ["INTERTIE_OUTPUT_DIR"], "model.joblib"))
print(f"trained with C={os.environ['C']}")
