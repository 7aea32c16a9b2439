"""Stores a writer's declarations in the topic `WRITER-moldau-origins`, because Apache Kafka rejects unknown configs.

It is a separate module, so that a writer on a Moldau broker does not have to load librdkafka.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from hashlib import sha256

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, missing_permissions
from moldau.client.errors import Unreachable, error_text
from moldau.client.origins.store import ORIGINS_SUFFIX, declarations_in
from moldau.client.producer.small_topics import append_records
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.derivations import Derivation, item_to_append

logger = logging.getLogger("moldau.client")


class OwnOriginsTopic:
    """The topic with one writer's declarations. Readers find those of the writer's sources in other such topics."""

    def __init__(self, connection: Connection, writer: str) -> None:
        self.is_usable = True
        self._connection = connection
        self._name = writer + ORIGINS_SUFFIX
        self._texts: dict[str, str] | None = None  # the stored declarations, by the topic that they describe

    def append(self, wanted: Mapping[str, Collection[Derivation]]) -> None:
        """Store the derivations that are missing, if the user may do so. Raise MoldauError if the cluster fails."""
        try:
            if self.is_usable and self._texts is None:
                self._load()
            if self.is_usable and self._texts is not None:
                self._append(self._texts, wanted)
        except KafkaException as error:
            code = error.args[0].code()
            text = f"topic {self._name}: {error_text(error)}"
            if code in set(ErrorCode):  # otherwise it is one of librdkafka's own codes
                raise KafkaError(ErrorCode(code), text) from error
            raise Unreachable(text) from error

    def _load(self) -> None:
        """Read the stored declarations. Without the rights, give up, so that the broker logs only one denial."""
        right = RequiredAcl("read,write,create", TOPIC, self._name)
        if missing_permissions(self._connection, [right]):
            logger.info("Masks do not follow the data of this writer, because its user lacks %s", right)
            self.is_usable = False
        else:
            exists = Admin(self._connection).has_topic(self._name)
            self._texts = declarations_in(self._connection, [self._name] if exists else [])

    def _append(self, texts: dict[str, str], wanted: Mapping[str, Collection[Derivation]]) -> None:
        items = {
            topic: item for topic, rows in wanted.items() if (item := item_to_append(topic, texts.get(topic, ""), rows))
        }
        if not items:
            return
        records = [
            (f"{topic} {sha256(item.encode()).hexdigest():.16}".encode(), item.encode())
            for topic, item in items.items()
        ]
        append_records(self._connection, Admin(self._connection), self._name, records, {"cleanup.policy": "compact"})
        for topic, item in items.items():
            texts[topic] = f"{texts[topic]},{item}" if topic in texts else item
