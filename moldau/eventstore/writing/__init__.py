"""Appends, commands and transactions: ids, conflicts and retries."""
