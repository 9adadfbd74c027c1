"""The supervisor's state machine, without access to processes, files or clocks."""
