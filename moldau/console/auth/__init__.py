"""Browser sessions, logins to clusters with their caches, and the checks on every request."""
