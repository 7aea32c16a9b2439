"""A node's group, transaction and share coordinators. They follow the leadership of their internal topics."""

from __future__ import annotations

import uuid
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.ids import random_uuid
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.tenant_purge import TenantPurge
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.services.share.services import ShareServices
from moldau.core.services.transactions.marker_writer import TxnMarkerWriter
from moldau.core.services.transactions.producer_ids import ProducerIdManager

if TYPE_CHECKING:
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.metadata.image.metadata_image import MetadataImage
    from moldau.core.replication.partition import Partition
    from moldau.core.replication.replica_manager import ReplicaManager
    from moldau.core.server.environment import NodeEnvironment


class Coordinators:
    """Builds the coordinators, and passes changes of metadata and leadership to them."""

    def __init__(
        self, env: NodeEnvironment, controller: QuorumController, replicas: ReplicaManager, view: ConfigView
    ) -> None:
        self.groups = GroupCoordinator(
            env.configs.groups, env.clock, lambda: str(uuid.UUID(bytes=random_uuid(env.random(16)))), env.loop.call_soon
        )
        self.producer_ids = ProducerIdManager(controller.allocate_producer_ids)
        self.marker_writer = TxnMarkerWriter(
            replicas, self.groups, env.clock, lambda: controller.image, env.loop.call_soon
        )
        self.transactions = TransactionCoordinator(
            env.configs.transactions,
            env.clock,
            env.loop.call_soon,
            self.producer_ids.next,
            self.marker_writer.write,
            self.marker_writer.order,
        )
        self.groups.configure_share_groups(env.configs.share)
        self.share = ShareServices(env, env.configs.share, controller, replicas, self.groups, view)
        self._tenant_purge = TenantPurge(
            self.groups, self.transactions, partial(self.share.states.delete_group, remove_members=True)
        )
        self.ticks = (self.groups.tick, self.transactions.tick, *self.share.ticks, self._tenant_purge.tick)

    def image_changed(self, image: MetadataImage, before: MetadataImage) -> None:
        self.groups.on_image(image, before)
        self.transactions.on_image(image)
        self.share.on_image(image)
        self._tenant_purge.update(image.tenants)

    def on_partition_led(self, partition: Partition) -> None:
        if partition.topic == OFFSETS_TOPIC:
            self.groups.on_partition_led(partition.index, partition)
        elif partition.topic == TRANSACTIONS_TOPIC:
            self.transactions.on_partition_led(partition.index, partition)
        elif partition.topic == SHARE_STATE:
            self.share.coordinator.on_partition_led(partition.index, partition)

    def on_partition_lost(self, partition: Partition) -> None:
        if partition.topic == OFFSETS_TOPIC:
            self.groups.on_partition_lost(partition.index)
        elif partition.topic == TRANSACTIONS_TOPIC:
            self.transactions.on_partition_lost(partition.index)
        elif partition.topic == SHARE_STATE:
            self.share.coordinator.on_partition_lost(partition.index)
