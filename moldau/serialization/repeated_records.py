"""Defines the header `moldau.repeated`, which marks rows that a CDC connector has decided to send again.

Such a record is caused neither by a database change nor by a user's request.

These records are for consumers that keep one row per key. A consumer that appends, counts or acts on each record must
skip them.
"""

REPEATED_HEADER = "moldau.repeated"
REPEATED_TABLE = (REPEATED_HEADER, b"table")  # The record is a row of a table that is being read again.
# The record repeats a single row, to show the table's columns or to end a snapshot.
REPEATED_ROW = (REPEATED_HEADER, b"row")
CARRIER = (REPEATED_HEADER, b"empty")  # The record has no row. It only says that the table is empty.
