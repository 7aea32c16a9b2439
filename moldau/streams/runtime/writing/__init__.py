"""Writes outputs, changelogs and offsets in transactions, and handles the records that a broker rejects."""
