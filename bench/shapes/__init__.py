"""Measures one job on the shapes of input that users have, against the same job on the plainest input."""
