"""The regional scheduler: the run queue, placement decisions and capacity offers."""
