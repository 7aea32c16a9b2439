"""The table of declared APIs by key, with their versions and header forms (Kafka's ApiKeys).

Which of them a broker supports is decided by its registered handlers.
"""

from moldau.core.base.modules import import_all
from moldau.core.protocol import messages
from moldau.core.protocol.api_spec import api_of
from moldau.core.protocol.schema import declared_in

APIS = {key: api_of(request) for key, request in sorted(declared_in(import_all(messages), "request").items())}
