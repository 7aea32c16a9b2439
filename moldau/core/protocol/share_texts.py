"""Texts about share groups that the broker, the commands and the console have in common."""

# The reasons in a dead letter's header `__dlq.errors.message`. Programs compare them, so they never change.
REJECTED = "Offset rejected by client."
EXHAUSTED = "Offset delivery count exceeded the threshold."

EXPIRED_LOCKS_HINT = (
    "A job whose lock expires can run again, even if it was done. Lower the workers' max.poll.records and set the "
    "group's moldau.share.acquire.mode=record_limit, or raise its share.record.lock.duration.ms."
)
