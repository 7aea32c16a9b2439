"""Which files are selected, and which of them have changed."""
