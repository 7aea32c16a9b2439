"""The benchmark of views over captured tables, beside Pathway."""
