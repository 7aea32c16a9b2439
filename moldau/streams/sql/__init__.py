"""Translates continuous SQL queries to the stream DSL. Needs the extra `sql`.

    text ──`syntax`──> statements ──`binding`──> `nodes` ──`steps`──> a `Relation`, which holds a DSL stream

`topics` reads the tables and writes the views, and `values` has the types and scalar expressions.
"""
