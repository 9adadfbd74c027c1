"""The decisions of a federation replica, as pure code. Start reading at `core.py`."""
