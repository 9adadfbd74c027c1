"""`intertie server init`: set up a lab from the ordinary services (docs/start/lab.md)."""
