"""Writes events through appends, commands and transactions, and handles ids, conflicts and retries."""
