"""Deletes the rows of a target table that a new snapshot of its source table no longer has."""
