"""Most tables first aggregate each batch where it is read, and repartition only these partial aggregates.

A table repartitions every record instead if it has `count_distinct`, `quantile`, `collect`, updated input or
`emit="record"`. That is slower and stores different state, but gives the same results. Partial aggregates have three
limits:

- A sum has at most 64 bits, or 38 digits for decimals. In other tables a sum may grow, and fails only in a later step
  that cannot represent it.
- If merging a partial aggregate fails, all its records fail. That happens when the stored sum is near the limit. With
  hopping windows, the window's result may fail instead.
- After `group_by_key()` on unchanged keys nothing is repartitioned, so each partition closes windows by its own time.

Implementation:

How the aggregate functions are computed.

columns     count, sum, min, max and mean of records that are never retracted, as polars expressions
summaries   the other functions as mergeable states, one per group; `sketches` has the approximate ones
elements    values as bytes in the order that a function needs
tallies     every function with retractions, and those that grow, over an ordered store

Tables without windows or with fixed ones have two engines, which give the same results: `stored` takes single records
and can compute everything, and `partial` is the faster way for streams. `window_rules` decides for both.
"""
