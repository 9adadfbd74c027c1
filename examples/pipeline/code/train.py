"""Train a character n-gram language model with additive smoothing."""

import argparse
import json
import math
import os
from collections import Counter
from pathlib import Path
from typing import Any

ALPHABET = 27


def ngrams(text: str, order: int) -> list[str]:
    """Return all runs of `order` characters."""
    return [text[i : i + order] for i in range(len(text) - order + 1)]


def bits_per_character(model: dict[str, Any], text: str) -> float:
    """Return the cross-entropy of a model on a text. Lower is better."""
    counts, contexts, alpha = model["counts"], model["contexts"], model["smoothing"]
    grams = ngrams(text, model["order"])
    probabilities = (
        (counts.get(gram, 0) + alpha) / (contexts.get(gram[:-1], 0) + alpha * ALPHABET)
        for gram in grams
    )
    return -sum(map(math.log2, probabilities)) / len(grams)


def main() -> None:
    """Train one model and write it with its validation loss."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--order", type=int, required=True)
    parser.add_argument("--smoothing", type=float, required=True)
    model = vars(parser.parse_args())
    splits = Path(os.environ["INTERTIE_DATA_SPLITS"])
    grams = ngrams((splits / "train.txt").read_text(encoding="utf-8"), model["order"])
    model |= {"counts": Counter(grams), "contexts": Counter(gram[:-1] for gram in grams)}
    validation = (splits / "validation.txt").read_text(encoding="utf-8")
    model["loss"] = bits_per_character(model, validation)
    out = Path(os.environ["INTERTIE_OUTPUT_DIR"])
    (out / "model.json").write_text(json.dumps(model), encoding="utf-8")
    print(f"validation loss: {model['loss']:.3f} bits per character")


if __name__ == "__main__":
    main()
