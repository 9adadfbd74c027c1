"""Moves the files of a run: `inputs` come in, `checkpoints` are saved, and `outputs` go out."""
