"""Pauses a program while the schema registry is unavailable, without blocking its worker.

The registry is needed at startup to register the output schemas, and later to fetch each new schema id in the input.
Between attempts to fetch a schema, the worker polls its group and commits. So it keeps its partitions, and no
transaction times out.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Mapping

from moldau.client.config import Connection
from moldau.serialization.errors import RegistryUnavailable
from moldau.serialization.settings import SerializerSettings, is_serializer_setting
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.engine.topic_formats import SchemaIds, TopicFormats
from moldau.streams.errors import RegistryTimeout
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

# Warn only after this delay. An unknown schema id is normally requested twice, and that wait should cause no warning.
_WARN_S = 3.0
_PAUSE_S = 0.05  # a short pause is enough, because the schema cache limits its own request rate


class RegistryGate:
    """Registers and fetches a program's schemas, and tolerates a registry outage of up to `wait_s`.

    The constructor raises ConfigError if the program needs a registry and its settings are wrong.
    """

    def __init__(
        self, plan: ExecutionPlan, connection: Connection, stopping: ShutdownFlag, wait_s: float = math.inf
    ) -> None:
        """Set up a stream program's access to the schema registry. Outages are tolerated for up to `wait_s`."""
        self._stopping = stopping
        self._wait_s = wait_s
        self._since_s: float | None = None
        self._has_warned = False
        self.problem = ""  # why the program is waiting; other threads read this
        self._topic_ids: Mapping[str, str] = {}
        self._cache = registry = None
        if plan.uses_registry:
            from moldau.serialization.schema_cache import SchemaCache
            from moldau.serialization.structs.registry import StructRegistry

            settings = {key: value for key, value in connection.settings.items() if is_serializer_setting(key)}
            self._cache = SchemaCache(SerializerSettings.parse(settings, connection.settings))
            registry = StructRegistry(self._cache)
        self.formats = TopicFormats(plan, registry)

    def register(self) -> None:
        """Wait until the schemas of the outputs are registered, or a stop is requested."""
        while not self._stopping.is_requested and not self._attempt(self.formats.register):
            pass

    def begin_session(self, topic_ids: Mapping[str, str]) -> None:
        """Forget the cached schemas of the topics whose ids have changed.

        The same name may now stand for another tenant's shared topic, which has different schemas.
        """
        if self._cache is not None:
            for topic, topic_id in self._topic_ids.items():
                if topic_ids.get(topic) != topic_id:
                    self.formats.registry.forget(topic)
        self._topic_ids = topic_ids

    def admits(self, schema_ids: SchemaIds) -> bool:
        """Try to fetch these schemas, and return whether they are available. If not, call this again later."""
        return not schema_ids or self._attempt(lambda: self.formats.fetch(schema_ids))

    def stop_waiting(self) -> None:
        """Stop waiting for the registry, because the schemas have arrived or this process no longer needs them."""
        self._since_s = None
        self._has_warned = False
        self.problem = ""

    def close(self) -> None:
        if self._cache is not None:
            self._cache.close()

    def _attempt(self, call: Callable[[], None]) -> bool:
        """Make one call to the registry, and return False if the registry is unavailable.

        Raise RegistryTimeout if the outage has lasted too long. A ConfigError from the call propagates.
        """
        began_s = time.monotonic()
        try:
            call()
        except RegistryUnavailable as error:
            if self._since_s is None:
                self._since_s = began_s
            waited_s = time.monotonic() - self._since_s
            if waited_s >= self._wait_s:
                raise RegistryTimeout(str(error), self._wait_s) from None
            self.problem = f"processing waits for the schema registry: {error}"
            if waited_s >= _WARN_S and not self._has_warned:
                self._has_warned = True
                logger.warning("%s", self.problem)
            self._stopping.wait(_PAUSE_S)
            return False
        self.stop_waiting()
        return True
