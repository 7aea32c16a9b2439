"""Makes a running node leave its cluster permanently, for `moldau cluster leave`.

    1. The command sets LEAVE_REQUESTED on the broker. From then on the node does not join the voters.
    2. The command removes the voter, and unregisters the broker.
    3. The node writes LEFT_FILE into its metadata directory, and shuts down. It does not start while that file exists.

The node acts only on a request that arrives while it runs. A restart therefore cancels an interrupted departure, and a
later node with the same id ignores a leftover request.

If a node is removed while it is down, the controller rejects its next registration, and the node then takes step 3. It
can return only with the REJOIN setting.

If a node is removed while it runs, it also writes NOTICED_FILE. Such a node can return as soon as LEFT_FILE is deleted.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from moldau.core.base.files import Files
from moldau.core.config.cluster_config import REJOIN
from moldau.core.metadata.brokers.departed_brokers import LEAVE_REQUESTED
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.server.cluster.broker_lifecycle import BrokerLifecycleManager

log = logging.getLogger("moldau.server")

LEFT_FILE = "left-cluster"
NOTICED_FILE = "removal-noticed"  # this file exists until the node registers again


def left_notice(node_id: int, directory: str) -> str:
    """Return the log message for a node that has left its cluster."""
    return f"node {node_id} has left its cluster, so it stops. To add it again, delete {directory}/{LEFT_FILE}"


class Departure:
    """Stops this node when `moldau cluster leave` removes it from the cluster.

    `image_changed` must be called for every metadata image. The callback `on_left` stops the node.
    """

    def __init__(self, node_id: int, lifecycle: BrokerLifecycleManager, files: Files, directory: str) -> None:
        self.is_requested = False
        self.on_left: Callable[[], None] = lambda: None
        self._node_id = node_id
        self._lifecycle = lifecycle
        self._files = files
        self._directory = directory
        self._has_left = False

    def image_changed(self, image: MetadataImage, before: MetadataImage) -> None:
        """Track the request to leave, and leave once this broker has been unregistered."""
        if self._has_left or self._lifecycle.epoch < 0 or before.offset < self._lifecycle.epoch:
            return  # this metadata predates our registration, so it is about an earlier run of the node
        if self._node_id not in image.brokers:
            if self.is_requested:
                self._leave(has_noticed=True)
        elif (request := self._request(image)) != self._request(before):
            self.is_requested = request is not None

    def registration_rejected(self) -> None:
        """Stop this node, because it was removed from the cluster while it was down."""
        log.warning(
            "node %d was removed with `moldau cluster leave` while it was down. It can return only with %s=true",
            self._node_id,
            REJOIN,
        )
        self._leave(has_noticed=False)

    @property
    def asks_to_return(self) -> bool:
        """Whether this node wants to rejoin: it was running when it was removed, and has been started again."""
        return self._files.exists(f"{self._directory}/{NOTICED_FILE}")

    def registered(self) -> None:
        """Delete the marker file of an earlier removal, now that this node has rejoined the cluster."""
        if self.asks_to_return:
            self._files.unlink(f"{self._directory}/{NOTICED_FILE}")

    def _request(self, image: MetadataImage) -> str | None:
        """Return the value of this broker's LEAVE_REQUESTED setting, or None if it is not set."""
        return image.config(ResourceType.BROKER, str(self._node_id)).get(LEAVE_REQUESTED)

    def _leave(self, *, has_noticed: bool) -> None:
        """Record on disk that this node has left the cluster, and stop the node."""
        self._has_left = True
        self._lifecycle.stop()  # otherwise the broker would register again
        path = f"{self._directory}/{LEFT_FILE}"
        try:
            self._files.write_file(path, b"This node has left its cluster. Delete this file to add it again.\n")
            if has_noticed:
                self._files.write_file(f"{self._directory}/{NOTICED_FILE}", b"")
        except OSError as error:
            log.error("node %d has left its cluster, but cannot record that: %s", self._node_id, error)
        else:
            log.warning("%s", left_notice(self._node_id, self._directory))
        self.on_left()
