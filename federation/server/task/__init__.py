"""TaskService: submit, read, list and watch tasks, and read their logs and outputs."""
