"""Defines `Stream.over` and its window functions. Does not import polars."""
