"""The registries elect one leader in the consumer group `moldau-registry`. The others forward writes to it.

- If the leader stops cleanly, another registry takes over immediately. After a crash, that takes 10 seconds.
- A write waits up to 15 seconds for a leader, and then fails with error 50004.
- If an old leader returns, the broker rejects its writes, because the new leader has fenced its transactional id.
- A write is acknowledged after the leader has committed it and read it back. A schema id is never reused, even after a
  permanent deletion.
- With HTTPS, registries verify each other with `ssl.ca.location`. Each must advertise an address in its certificate.
- A registry that has only READ and DESCRIBE_CONFIGS on `_schemas` logs a warning and runs read-only.
- Fields and record types of Confluent's registry that Moldau does not support are preserved in `_schemas`.
"""
