"""The tenant mapping of each API. Every module here is imported when the first tenant connects."""
