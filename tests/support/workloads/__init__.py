"""Clients that keep working during faults, and the checkers of what they observed."""
