"""Implements the transforms of `org.apache.kafka.connect.transforms`.

They give the results of Kafka Connect 4.3.1, except as noted.

Where the Java transform loses data, Moldau's does too. Moldau then usually warns once, and increments the counter
`transforms.NAME.lossy_results`. Replacing a null with the schema's default causes no warning.

In a log record, the name of an object stands for its flattened fields: `user` means `user.id` and `user.mail`. If the
record has a field that is itself named `user`, only that field is meant.
"""
