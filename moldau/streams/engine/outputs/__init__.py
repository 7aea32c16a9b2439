"""Writes the table outputs of a process so that every commit shows a state that has existed."""
