"""Defines the header `moldau.repeated`, for captured records that no change or user request caused.

These records are for consumers that keep one row per key. A consumer that appends, counts or acts on each record must
skip them.
"""

REPEATED_HEADER = "moldau.repeated"
REPEATED_TABLE = (REPEATED_HEADER, b"table")  # a row of a table that is read again
REPEATED_ROW = (REPEATED_HEADER, b"row")  # one row, to show the table's columns or to end a snapshot
CARRIER = (REPEATED_HEADER, b"empty")  # no row at all: it only says that the table is empty
