"""What the transforms that drop, mask or redact share: a removed value must not stay elsewhere in a log record."""
