"""Removes a value from the rest of a log record, after a transform has removed it from one field.

`DropFields`, `Redact`, `MaskField$Value`, `ReplaceField$Value` and Python functions use this package.

A record counts as a log record if it has the parsers' standard fields or the header `moldau.parsed`. This is decided
before the first transform, so transforms may rename or drop these fields.
"""
