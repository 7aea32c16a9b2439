"""The list of topics, and the tabs and records of a topic."""
