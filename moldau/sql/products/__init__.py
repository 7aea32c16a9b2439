"""Event stores and the tables of stream programs, as tables of a query."""
