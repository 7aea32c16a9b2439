"""Compares the tables of a capture connector with the copies that a SQL sink writes. It only reads from both."""
