"""Translates PostgreSQL's SQL to DuckDB's, so that a query returns PostgreSQL's value or fails.

`translator` is the entry point. `selects` and `expressions` walk a query's syntax tree, and give each expression its
PostgreSQL type. Each function, operator and cast is looked up in `table`, which the modules in `rules` fill.
"""
