"""Detects the edits of a program that has stored state, and rebuilds the state that they affect."""
