"""The DSL that programs are written in, and the plan built from it. Does not import polars."""
