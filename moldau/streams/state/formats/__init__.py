"""The record formats of internal topics."""
