"""Deletes a target table's rows if they are missing from a new snapshot of the source table."""
