"""Personal fields: encrypted with a key per subject, and forgotten by deleting that key."""
