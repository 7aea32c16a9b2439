"""Holds the rules for PostgreSQL's functions, operators and casts. The translator imports every module here."""
