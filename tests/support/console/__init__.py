"""The web console, with and without a browser."""
