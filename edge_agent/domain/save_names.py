"""Which files look like a program's save. A wrong guess discards nothing."""

import re

from edge_agent.domain.snapshot_paths import prefix_of
from intertie.model.spec import FileRef

ZIP_START = b"PK\x03\x04"
_SAVE = re.compile(
    r"\.(pth?|pth\.tar|ckpt|safetensors|distcp|keras|h5|npz|pkl|pickle|joblib|msgpack|pdparams)$"
    r"|\.(npy|hdf5|onnx|gguf|eqx|ubj|cbm)$"
    r"|(model|optimizer)[^/]*\.bin$|ckpt|checkpoint|(state|snapshot)[^/]*$"
)
_NO_SAVE = re.compile(r"(^|/)(\.|__pycache__/|site-packages/|wandb/)|\.(py|log|tmp|lock)$")


def is_save(entry: FileRef, *, is_zip: bool = False) -> bool:
    """Return whether an entry of a snapshot is a ZIP file, or is named like a save."""
    name = entry.path.removeprefix(prefix_of(entry.path))
    return entry.is_file and bool(is_zip or _SAVE.search(name)) and not is_incidental(entry.path)


def is_incidental(path: str) -> bool:
    """Return whether a path of a snapshot is named like code, a log, or a file of a tool."""
    return bool(_NO_SAVE.search(path.removeprefix(prefix_of(path))))
