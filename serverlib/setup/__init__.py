"""Create the directory of a federation, a region or a node: its keys and its configuration."""
