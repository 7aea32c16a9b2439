"""Runs a sink connector in a task."""
