"""Runs a source connector in a task."""
