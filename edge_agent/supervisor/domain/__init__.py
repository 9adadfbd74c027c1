"""What the supervisor decides, pure: no process, no file, no clock."""
