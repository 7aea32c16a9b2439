"""Telling the active controller that a broker's process has ended, in that broker's name.

Apache Kafka's controller would wait for the end of the session. A supervised broker leaves a note for that case: its
epoch, and where the controller is. Never here: who notices the end (`supervisor.py`).
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping

from moldau.core.base.errors import ErrorCode
from moldau.core.net.links import Address, LinkFailure, Outcome
from moldau.core.net.node_links import NodeLinks
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.server.configs import configs_from
from moldau.core.server.node_logins import logins_between_nodes

log = logging.getLogger("moldau.supervisor")

TIMEOUT_MS = 2000


def note_of(epoch: int, controller: Address | None) -> str:
    """One line; an empty one where nobody could be told."""
    return "" if epoch < 0 or controller is None else json.dumps([epoch, *controller])


def tell_of_end(settings: Mapping[str, str], note: str) -> None:
    """Have the broker with these settings fenced. One attempt: its next process tells the controller too."""
    asyncio.run(_tell(settings, note))


async def _tell(settings: Mapping[str, str], note: str) -> None:
    configs, loop = configs_from(settings), asyncio.get_running_loop()
    node_id = configs.broker.node_id
    epoch, *place = json.loads(note)
    links = NodeLinks(loop, f"node-{node_id}", logins_between_nodes(configs.given, configs.broker, configs.cluster))
    answer: asyncio.Future[Outcome] = loop.create_future()
    request = BrokerHeartbeatRequest(node_id, epoch, current_metadata_offset=epoch, want_fence=True)
    links.send(Address(*place), request, answer.set_result, TIMEOUT_MS)
    outcome = await answer
    links.close()
    if isinstance(outcome, LinkFailure) or outcome.error_code:
        why = outcome.value if isinstance(outcome, LinkFailure) else ErrorCode(outcome.error_code).name
        log.info("the controller was not told that broker %d has ended: %s", node_id, why)
    else:
        log.info("the controller was told that broker %d has ended", node_id)
