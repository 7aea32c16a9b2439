"""The table of declared APIs by key, with their versions and header forms (Kafka's ApiKeys).

Which of them a broker supports is decided by its registered handlers.
"""

from typing import Any

from moldau.core.base.modules import import_all
from moldau.core.protocol import messages
from moldau.core.protocol.api_spec import api_of
from moldau.core.protocol.schema import declared_in

_REQUESTS: dict[int, Any] = declared_in(import_all(messages), "request")
APIS = {key: api_of(request) for key, request in sorted(_REQUESTS.items())}
