"""The active controller: admin operations, broker management, and the writer of the metadata log."""
