"""The most commonly used transforms from Confluent's package."""
