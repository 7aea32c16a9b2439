"""Real client libraries as producers, consumers, group members and transactional programs."""
