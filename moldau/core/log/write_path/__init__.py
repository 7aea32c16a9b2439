"""Writing and syncing appended batches."""
