"""Lets the supervisor fence a crashed broker at once, by sending a last heartbeat in the broker's name.

Apache Kafka's controller would otherwise wait for the session timeout. Each supervised broker sends the supervisor a
"note" with the data for that heartbeat: its broker epoch and the address of the active controller.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Mapping

from moldau.core.base.errors import ErrorCode
from moldau.core.config.node_config import parse_node_config
from moldau.core.net.network_client import NetworkClient
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.server.authentication.inter_node_login import inter_node_logins

log = logging.getLogger("moldau.supervisor")

TIMEOUT_MS = 2000


def crash_note(epoch: int, controller: NodeAddress | None) -> str:
    """Encode what the supervisor needs to fence this broker after a crash, as one line.

    Return "" if the broker is not registered, or knows no active controller on another node.
    """
    return "" if epoch < 0 or controller is None else json.dumps([epoch, *controller])


def fence_crashed_broker(settings: Mapping[str, str], note: str) -> None:
    """Ask the controller to fence a crashed broker. `note` is the result of `crash_note`.

    A failed request is not retried, because the restarted broker also asks to fence its crashed process.
    """
    asyncio.run(_send_fence_request(settings, note))


async def _send_fence_request(settings: Mapping[str, str], note: str) -> None:
    """Send a heartbeat in a crashed broker's name that asks the controller to fence it."""
    configs = parse_node_config(settings)
    loop = asyncio.get_running_loop()
    node_id = configs.broker.node_id
    epoch, *place = json.loads(note)
    links = NetworkClient(loop, f"node-{node_id}", inter_node_logins(configs.given, configs.broker, configs.cluster))
    answer: asyncio.Future[RequestOutcome] = loop.create_future()
    request = BrokerHeartbeatRequest(node_id, epoch, current_metadata_offset=epoch, want_fence=True)
    links.send(NodeAddress(*place), request, answer.set_result, TIMEOUT_MS)
    outcome = await answer
    links.close()
    if isinstance(outcome, RequestFailure) or outcome.error_code:
        why = outcome.value if isinstance(outcome, RequestFailure) else ErrorCode(outcome.error_code).name
        log.info("could not notify the controller that broker %d has exited: %s", node_id, why)
    else:
        log.info("notified the controller that broker %d has exited", node_id)
