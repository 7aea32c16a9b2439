"""Computes the aggregate functions of tables. `dsl.aggregate_kinds` declares them.

    columns     count, sum, min, max and mean of records that are never retracted, as polars expressions
    summaries   the other functions, as one mergeable state per group; `sketches` has the approximate functions
    elements    encodes values as bytes that sort in the order that a function needs
    tallies     functions whose input has retractions or whose state grows, kept in an ordered store
    multisets   the store entries of tallies, which are changed for all groups of a batch at once

Two engines can compute a table that has fixed windows or no windows. Both give the same results. `stored` repartitions
every record and supports all functions. `partial` is faster, because it aggregates each batch first and repartitions
only these partial aggregates. It does not support `count_distinct`, `quantile`, `collect`, updated input or
`emit="record"`. Both engines use `window_rules` to decide when windows close.
"""
