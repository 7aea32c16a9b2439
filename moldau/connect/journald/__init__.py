"""The source that reads the journal of systemd."""
