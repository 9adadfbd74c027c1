"""Tasks: the task store, the queue, client requests, assignment and budgets."""
