"""Tasks and their operators, which turn input records into writes without any I/O."""
