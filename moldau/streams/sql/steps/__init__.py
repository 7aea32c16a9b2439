"""Adds the DSL steps for each kind of node."""
