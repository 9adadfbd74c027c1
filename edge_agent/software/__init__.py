"""The software of a task: its container image, device drivers and Python environment."""
