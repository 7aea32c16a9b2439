"""The base of all layers: clock, files, errors, ids, options and pending responses."""
