"""Edit distance between two strings."""
