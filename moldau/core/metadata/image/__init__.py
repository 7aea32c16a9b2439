"""The immutable metadata image, and the delta that builds the next one."""
