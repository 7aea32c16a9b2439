"""Decides which partitions need a leader election, and requests elections with ElectLeaders."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from moldau.client.errors import checked
from moldau.client.grouping import grouped
from moldau.client.model import PartitionInfo, PartitionKey
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse, TopicPartitions

PREFERRED = 0
UNCLEAN = 1
# Partitions are sent in batches, because the controller limits the metadata records that one request may write.
PARTITIONS_PER_REQUEST = 1000


def needs_election(partition: PartitionInfo, alive: Collection[int], *, unclean: bool) -> bool:
    """Return whether a partition needs a leader election.

    An unclean election is needed if the partition has no live leader. A preferred election is needed if the first
    replica is not the leader.
    """
    return partition.leader not in alive if unclean else partition.leader != partition.replicas[0]


def elect_leaders(
    brokers: BrokerPool, keys: Sequence[PartitionKey], *, unclean: bool, timeout_s: float
) -> dict[PartitionKey, KafkaError]:
    """Run leader elections and return the errors by partition. Raise KafkaError if a whole request fails."""
    errors: dict[PartitionKey, KafkaError] = {}
    for batch in batched(keys, PARTITIONS_PER_REQUEST):
        wanted = [TopicPartitions(*item) for item in grouped(batch).items()]
        request = ElectLeadersRequest(UNCLEAN if unclean else PREFERRED, wanted, int(timeout_s * 1000))
        response = checked(brokers.any.ask(request, ElectLeadersResponse))
        for result in response.replica_election_results:
            for part in result.partition_result:
                if part.error_code:
                    errors[result.topic, part.partition_id] = KafkaError(ErrorCode(part.error_code), part.error_message)
    return errors
