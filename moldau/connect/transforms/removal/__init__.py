"""Removes a value from the rest of a log record, after a transform has removed it from one field.

`DropFields`, `Redact`, `MaskField$Value`, `ReplaceField$Value` and Python functions use this package.

A log record is a record that reaches the first transform with the fields that parsers write, or with the header
`moldau.parsed`. It remains a log record even if transforms rename or drop these fields.
"""
