"""The link's side of the supervisor: starting it, speaking with it, reading what it says."""
