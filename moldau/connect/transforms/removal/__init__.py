"""A value that a transform removes from a log record is also removed from the rest of that record.

This applies to `DropFields`, `Redact`, `MaskField$Value`, `ReplaceField$Value`, and to a field that a Python function
deletes. Overwriting a field with `AddFields` is not a removal.

A log record is one that reaches the first transform with the fields that parsers write, or with the header
`moldau.parsed`. Earlier transforms may rename or drop any field. The rules are the same in sources and sinks. But a
sink's dead letters and `errors.log.include.messages=true` show the original record, and a sink with dead letters warns
about that.
"""
