"""Resolves the names of a query, and turns its clauses into a tree of nodes."""
