"""Implements the transforms of `io.debezium.transforms`.

They give the results of Debezium 3.7, except as noted.

They also recognize change events without a schema, which Debezium passes on unchanged.
"""
