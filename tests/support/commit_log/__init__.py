"""The history of real processes, recorded beside them, for the checkers of the simulator."""
