"""The same inputs through Intertie and through the original tools."""
