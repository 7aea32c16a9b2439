"""Implements the transforms of `io.debezium.transforms`, following the results of Debezium 3.7.

They also recognize change events without a schema, which Debezium passes on unchanged.
"""
