"""Consumer groups and share groups as an operator sees them: descriptions, lag and offset resets."""
