"""Train a digit classifier on several nodes with data parallelism.

The model is softmax regression, trained by gradient descent. In each step, every rank computes the
gradient of its own images and the ranks average them, so all take the same step. The data is
scikit-learn's bundled digits, as in examples/digits-training.
"""

import argparse
import hashlib
import json
import os
from pathlib import Path

import numpy as np
from ranks import Ranks
from sklearn.datasets import load_digits

SEED = 20240229
CLASSES = 10
RATE = 0.5


def load() -> tuple[np.ndarray, np.ndarray]:
    """Return shuffled images (pixels in 0..1, plus a bias column) and their labels."""
    digits = load_digits()
    order = np.random.default_rng(SEED).permutation(len(digits.target))
    images = np.hstack([digits.data[order] / 16.0, np.ones((len(order), 1))])
    return images, digits.target[order]


def gradient(weights: np.ndarray, images: np.ndarray, labels: np.ndarray) -> np.ndarray:
    """Return the gradient of the mean cross-entropy."""
    scores = images @ weights
    probabilities = np.exp(scores - scores.max(axis=1, keepdims=True))
    probabilities /= probabilities.sum(axis=1, keepdims=True)
    probabilities[np.arange(len(labels)), labels] -= 1.0
    return images.T @ probabilities / len(labels)


def main() -> None:
    """Train, print the model's digest and write the outputs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=600)
    options = parser.parse_args()
    ranks = Ranks()
    images, labels = load()
    held_out = np.arange(len(labels)) % 5 == 0
    local = np.flatnonzero(~held_out)[ranks.rank :: ranks.count]
    print(f"rank {ranks.rank} of {ranks.count} has {len(local)} images", flush=True)

    weights = np.zeros((images.shape[1], CLASSES))
    for _ in range(options.steps):
        weights -= RATE * ranks.mean(gradient(weights, images[local], labels[local]))
    accuracy = float(((images[held_out] @ weights).argmax(axis=1) == labels[held_out]).mean())
    digest = hashlib.sha256(weights.tobytes()).hexdigest()
    print(f"accuracy {accuracy:.4f}, model {digest[:16]}", flush=True)

    if ranks.rank == 0:  # All ranks have the same model, so only rank 0 writes it.
        out = Path(os.environ.get("INTERTIE_OUTPUT_DIR", "out"))
        out.mkdir(parents=True, exist_ok=True)
        metrics = {"ranks": ranks.count, "test_accuracy": accuracy, "model_sha256": digest}
        (out / "metrics.json").write_text(json.dumps(metrics, indent=2) + "\n")


if __name__ == "__main__":
    main()
