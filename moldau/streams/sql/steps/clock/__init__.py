"""Translates conditions on `now()` to filters that follow the wall clock."""
