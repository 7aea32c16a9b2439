"""Masks: the rules that hide parts of records, and how they follow the data into other topics."""
