"""The transforms of `org.apache.kafka.connect.transforms` give the results of Kafka Connect 4.3.1, except as noted.

Where Java's result loses data, a step warns once and counts `transforms.NAME.lossy_results`. It does not warn when it
replaces a null by the schema's default.

In a log record, the name of an object stands for its flattened fields, unless a field has that very name.
`ExtractField`, `ValueToKey` and `HeaderFrom` read `user` as a struct of `user.id` and `user.mail`. `Cast`,
`TimestampConverter` and `ReplaceField` apply to each of these fields. Without a schema, one that cannot be converted
stays as it is. An object is not renamed if a later step uses its old name.
"""
