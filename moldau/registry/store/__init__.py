"""The topic `_schemas`: its records, its reader and writer, and the state replayed from it."""
