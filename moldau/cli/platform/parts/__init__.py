"""A part's process: what runs in it, and how the supervisor controls it."""
