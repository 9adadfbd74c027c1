"""What must hold of a federation of real processes whatever was done to them, and who does it."""
