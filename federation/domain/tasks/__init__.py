"""The controllers of tasks: requests of clients, admission, assignment, arrays and moves."""
