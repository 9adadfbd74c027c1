"""What the supervisor does to the machine: processes, groups, /proc, disk use. Decides nothing."""
