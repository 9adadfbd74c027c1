"""Classify handwritten digits. POST a JSON list of images to /classify.

An image is a list of 64 pixels between 0 and 1.
"""

import os
from hashlib import sha256
from pathlib import Path

import numpy as np
import uvicorn
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse
from starlette.routing import Route

MODEL = Path(os.environ["INTERTIE_DATA_MODEL"])
DIGEST = sha256(MODEL.read_bytes()).hexdigest()
WEIGHTS = dict(np.load(MODEL))


async def classify(request: Request) -> JSONResponse:
    """Return the digit in each image, and the SHA-256 of the model."""
    try:
        values = np.array(await request.json(), dtype=np.float32).reshape(-1, 64)
    except (TypeError, ValueError):
        return JSONResponse({"error": "the body must be a JSON list of lists of 64 numbers"}, 400)
    for layer in range(2):
        values = np.maximum(values @ WEIGHTS[f"w{layer}"] + WEIGHTS[f"b{layer}"], 0)
    scores = values @ WEIGHTS["w2"] + WEIGHTS["b2"]
    return JSONResponse({"digits": scores.argmax(axis=1).tolist(), "model": DIGEST})


if __name__ == "__main__":
    app = Starlette(routes=[Route("/classify", classify, methods=["POST"])])
    uvicorn.run(app, port=int(os.environ["PORT"]), access_log=False)
