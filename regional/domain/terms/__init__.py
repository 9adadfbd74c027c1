"""The rules that say what a guest or a partner may use."""
