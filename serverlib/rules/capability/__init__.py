"""Compare what a task asks for with what nodes have: sizes, software, speed and topology."""
