"""Code that several handlers share, and the read paths of Fetch."""
