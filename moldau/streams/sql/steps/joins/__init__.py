"""Translates SQL's joins to those of the DSL."""
