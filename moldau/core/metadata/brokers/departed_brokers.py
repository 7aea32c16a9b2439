"""Records which brokers have left the cluster, so that they do not return by accident.

The data is stored as dynamic configs, which Apache Kafka and earlier releases keep without using them.

- MAX_ID (cluster-wide) is the highest broker id that was unregistered. `serve --join` chooses a higher one.
- DEPARTED (cluster-wide) lists broker ids. `moldau cluster leave` adds an id before it unregisters the broker. The id
  is removed when a broker registers with it.
- DIRECTORIES (per broker) lists the log directories of a node that was removed.

A removed node's registration is rejected until the node explicitly asks to rejoin (`server/cluster/departure.py`). A
node that was running when it was removed may have crashed before it learned of the removal. The controller therefore
applies the rule to such a node too. The node is identified by its log directories, because its id may have been reused.
"""

from __future__ import annotations

from collections.abc import Iterable

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.ids import uuid_text
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, BrokerImage, MetadataImage, ResourceType
from moldau.core.placement.config import MAINTENANCE
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest
from moldau.core.protocol.stored.metadata import ConfigRecord

MAX_ID = "moldau.unregistered.max.id"
DEPARTED = "moldau.departed.nodes"
DIRECTORIES = "moldau.departed.directories"
LEAVE_REQUESTED = "moldau.leave.requested.ms"
# The configs of a leaving broker, which a later broker with its id must not inherit.
DEPARTURE_CONFIGS = (
    "cordoned.log.dirs",
    LEAVE_REQUESTED,
    "leader.replication.throttled.rate",
    "follower.replication.throttled.rate",
)


def drain_problem(image: MetadataImage, broker_id: int) -> Refusal | None:
    """Return an error if a broker still has replicas.

    The message names no topics, because the client may not be allowed to see them.
    """
    count = sum(broker_id in part.replicas for topic in image.topics_by_id.values() for part in topic.partitions)
    return Refusal(ErrorCode.POLICY_VIOLATION, f"Broker {broker_id} still has {count} replicas.") if count else None


def unregistration_records(image: MetadataImage, broker: BrokerImage) -> list[ConfigRecord]:
    """Return the config changes to write together with an UnregisterBrokerRecord."""
    id = str(broker.id)
    configs = image.config(ResourceType.BROKER, id)
    records = [_record(id, name, ()) for name in DEPARTURE_CONFIGS if name in configs]
    highest = image.config(ResourceType.BROKER, CLUSTER_DEFAULT).get(MAX_ID, "")
    if not highest.isdecimal() or int(highest) < broker.id:
        records.append(_record(CLUSTER_DEFAULT, MAX_ID, [id]))
    # Take the broker off the maintenance list. Otherwise, the balancer would stay paused.
    if id in (marked := _items(image, CLUSTER_DEFAULT, MAINTENANCE)):
        records.append(_record(CLUSTER_DEFAULT, MAINTENANCE, [other for other in marked if other != id]))
    if id in _items(image, CLUSTER_DEFAULT, DEPARTED):
        records.append(_record(id, DIRECTORIES, [*_items(image, id, DIRECTORIES), *map(uuid_text, broker.directories)]))
    return records


def return_problem(image: MetadataImage, request: BrokerRegistrationRequest) -> Refusal | None:
    """Return an error if a node that was removed registers again without asking to rejoin."""
    departed = _items(image, str(request.broker_id), DIRECTORIES)
    if request.rejoins or all(uuid_text(directory) not in departed for directory in request.log_dirs):
        return None
    return Refusal(ErrorCode.BROKER_ID_NOT_REGISTERED, "The node was removed with `moldau cluster leave`.")


def registration_records(image: MetadataImage, request: BrokerRegistrationRequest) -> list[ConfigRecord]:
    """Return the config changes that remove a registering broker from the list of departed nodes.

    A new machine with the id of a departed node does not inherit that node's dynamic configs.
    """
    id = str(request.broker_id)
    records = []
    if _succeeds_departed_node(image, request):
        records += [_record(id, name, ()) for name in image.config(ResourceType.BROKER, id) if name != DIRECTORIES]
    for resource, name, removed in (
        (CLUSTER_DEFAULT, DEPARTED, {id}),
        (id, DIRECTORIES, {*map(uuid_text, request.log_dirs)}),
    ):
        items = _items(image, resource, name)
        if not removed.isdisjoint(items):
            records.append(_record(resource, name, [item for item in items if item not in removed]))
    return records


def _succeeds_departed_node(image: MetadataImage, request: BrokerRegistrationRequest) -> bool:
    """Return whether a new machine is registering with the id of a node that has left."""
    id = str(request.broker_id)
    if request.broker_id in image.brokers or id not in _items(image, CLUSTER_DEFAULT, DEPARTED):
        return False
    departed = set(_items(image, id, DIRECTORIES))
    return bool(departed) and departed.isdisjoint(map(uuid_text, request.log_dirs))


def _items(image: MetadataImage, resource: str, name: str) -> list[str]:
    """Return the items of a comma-separated dynamic broker config."""
    return image.config(ResourceType.BROKER, resource).get(name, "").replace(",", " ").split()


def _record(resource: str, name: str, items: Iterable[str]) -> ConfigRecord:
    """Return the record that sets a broker config to a list. For an empty list, the record deletes the config."""
    value = ",".join(items) or None
    return ConfigRecord(resource_type=ResourceType.BROKER, resource_name=resource, name=name, value=value)
