"""The chapters of the demo, one to a file: each does something to a federation and checks it."""
