"""The agent's connection to its region: the session stream and live log reads."""
