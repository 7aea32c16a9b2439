"""The operator of `Stream.over`: ranks, neighbouring values and running aggregates."""
