"""Computes every version of a derived table's rows, so that joins can look them up. See `dsl/row_versions.py`."""
