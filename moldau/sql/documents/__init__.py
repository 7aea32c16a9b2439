"""Tables of JSON-like values, whose columns are inferred. Knows nothing of topics."""
