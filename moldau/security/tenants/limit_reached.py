"""A request that exceeds a tenant's limit gets one of these errors, with a text that names the limit.

| Limit | Request | Error |
|---|---|---|
| `max.partitions` | CreateTopics, CreatePartitions | `POLICY_VIOLATION` |
| `topic.min.KEY`, `topic.max.KEY` | creating or altering a topic | `POLICY_VIOLATION` |
| `max.storage.bytes`, `max.remote.storage.bytes` | Produce | `POLICY_VIOLATION` |
| `max.connections` | a login | `SASL_AUTHENTICATION_FAILED`; a certificate's connection is closed |
| `max.groups` | JoinGroup, ConsumerGroupHeartbeat | `GROUP_MAX_SIZE_REACHED` |
| `max.groups` | ShareGroupHeartbeat, AlterShareGroupOffsets | `GROUP_MAX_SIZE_REACHED` |
| `max.groups` | OffsetCommit | `POLICY_VIOLATION` |
| `max.groups` | TxnOffsetCommit | `GROUP_AUTHORIZATION_FAILED` |
| `max.producer.ids` | InitProducerId | `CLUSTER_AUTHORIZATION_FAILED` |
| `max.producer.ids` | InitProducerId with a new transactional id | `TRANSACTIONAL_ID_AUTHORIZATION_FAILED` |
| `max.producer.ids` | Produce | `POLICY_VIOLATION` |

InitProducerId gets authorization errors because librdkafka would retry other codes forever. After a rejected login,
librdkafka reports the error and tries again, while kafka-python and aiokafka only raise `Unable to bootstrap`. The
broker's logger `moldau.tenants` writes one line in 10 seconds for each tenant and limit.

Implementation:
The one wording for a limit that a tenant has reached.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal

_MESSAGE = re.compile(r"Tenant (\S+) is limited by (\S+?)=(-?[0-9]+): (.*)", re.DOTALL)


class LimitReached(NamedTuple):
    """`setting` and `value` are the limit. `detail` says what is in use, and what the tenant can do."""

    tenant: str
    setting: str
    value: int
    detail: str

    @property
    def message(self) -> str:
        return f"Tenant {self.tenant} is limited by {self.setting}={self.value}: {self.detail}."

    def refusal(self, code: ErrorCode = ErrorCode.POLICY_VIOLATION) -> Refusal:
        return Refusal(code, self.message)


def limit_in(text: str) -> LimitReached | None:
    """The limit that an error's text names, if any."""
    match = _MESSAGE.search(text)
    return match and LimitReached(match[1], match[2], int(match[3]), match[4].removesuffix("."))
