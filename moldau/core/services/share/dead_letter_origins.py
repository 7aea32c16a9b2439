"""Declares that a share group's dead-letter topic has copies of another topic, so that its masks apply to them.

Stored declarations are never decoded here. Any writer of the topic can store one, and decoding could block the loop.
An item therefore does not repeat the declaration of its source, and readers look that up themselves.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import lru_cache
from typing import TYPE_CHECKING

from moldau.core.base.clock import Clock
from moldau.core.base.errors import KafkaError, Refusal
from moldau.core.base.log_limiter import LogLimiter
from moldau.core.base.options import SHORT_MAX
from moldau.core.base.pending import Pending
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.controller import controller_client
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.derivations import (
    BY_ID,
    HEADER,
    KEY,
    UNKNOWN_SOURCE,
    VALUE,
    Derivation,
    copy_of,
    encode_item,
)
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController

log = logging.getLogger("moldau.groups")

# The pause after the controller has rejected a declaration. It may accept one later, such as after its upgrade.
REJECTED_PAUSE_MS = 600_000
# A checksum lets a reader confirm a guess of a masked value.
_CHECKSUMS = ("__dlq.errors.checksum", "__dlq.errors.original.checksum")


@lru_cache(1024)
def origin_item(topic: str, source: str, shared_id: str = "") -> str:
    """Return the item that derives a dead-letter topic from `source`. Both names have the tenant's prefix.

    If another tenant shares the source, `source` is its alias and `shared_id` its id. The item must not reveal the
    owner's name for it.
    """
    derivations = copy_of(source, topic)
    derivations |= {Derivation(topic, HEADER + name, source, part) for name in _CHECKSUMS for part in (KEY, VALUE)}
    if shared_id:
        derivations |= copy_of(BY_ID + shared_id, source)
    return encode_item(topic, derivations)


class DeadLetterOrigins:
    """Appends items to the declarations of dead-letter topics, with this node's rights."""

    def __init__(self, controller: QuorumController, clock: Clock) -> None:
        self._controller = controller
        self._clock = clock
        self._paused_until_ms: dict[str, int] = {}  # by topic
        self._warnings = LogLimiter(log)

    def declare(self, topic: str, item: str, then: Callable[[KafkaError | None], None]) -> None:
        """Store an item unless the topic has it. Call `then` with None once dead letters may be written.

        `then` gets a temporary error. Other errors only cause a warning, because they must not stop the group.
        """
        stored = self._controller.image.config(ResourceType.TOPIC, topic).get(ORIGINS_CONFIG, "")
        items = stored.split(",")
        if item not in items and len(stored) + len(item) >= SHORT_MAX - len(f",,{UNKNOWN_SOURCE}"):
            item = UNKNOWN_SOURCE  # the config is full, so hide the records from all users of masks
        if item in items or self._clock.monotonic_ms() < self._paused_until_ms.get(topic, 0):
            then(None)
            return

        def appended(outcome: Refusal | bool) -> None:
            if not isinstance(outcome, Refusal):
                then(None)
            elif outcome.code.retriable:
                then(KafkaError(outcome.code, f"its origins cannot be stored: {outcome.message or outcome.code.name}"))
            else:
                self._pause(topic, outcome)
                then(None)

        self._append(topic, item).then(appended)

    def _append(self, topic: str, item: str) -> Pending[Refusal | bool]:
        controller = self._controller
        alteration = ConfigAlteration(
            ResourceType.TOPIC, topic, [ConfigChange(ORIGINS_CONFIG, AlterConfigOp.APPEND, item)]
        )
        if controller.channel is not None and not controller.writer.active:
            return controller_client.alter_config(controller.channel, alteration)
        return controller.alter_configs([alteration], {}).map(
            lambda results: results if isinstance(results, Refusal) else results[0] or True
        )

    def _pause(self, topic: str, refusal: Refusal) -> None:
        now_ms = self._clock.monotonic_ms()
        self._paused_until_ms = {name: end_ms for name, end_ms in self._paused_until_ms.items() if end_ms > now_ms}
        self._paused_until_ms[topic] = now_ms + REJECTED_PAUSE_MS
        self._warnings.warn(
            "masks do not apply to the dead letters in %s, because the controller rejects the config %s (%s). "
            "Upgrade all controllers",
            topic,
            ORIGINS_CONFIG,
            refusal.message or refusal.code.name,
            key=topic,
        )
