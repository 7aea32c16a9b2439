"""Queries of a running program's tables, over HTTP and from Python."""
