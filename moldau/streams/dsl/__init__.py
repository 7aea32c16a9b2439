"""Holds the DSL in which stream programs are written, and their execution plan. Does not import polars."""
