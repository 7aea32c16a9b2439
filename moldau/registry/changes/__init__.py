"""Validates the registry's write requests and computes the records to store, without any I/O."""
