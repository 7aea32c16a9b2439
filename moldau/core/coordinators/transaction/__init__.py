"""The transaction coordinator: state machine, records, shards and markers. It shares its runtime with groups."""
