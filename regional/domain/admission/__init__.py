"""Accept or refuse what a federation asks for: assignments, changes and partnerships."""
