"""Explains to the operator whether a quorum recovery is allowed, what it may lose, and what to do afterwards."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import UTC, datetime

from moldau.core.config.cluster_config import BOOTSTRAP, VOTERS
from moldau.core.metadata.partitions.log_comparison import WAIT_CONFIG
from moldau.core.metadata.partitions.partition_change import reports_log_ends
from moldau.core.metadata.quorum_recovery import complete_replicas
from moldau.core.offline.quorum_recovery.probe import Peer, PeerState
from moldau.core.offline.quorum_recovery.stored_log import StoredLog
from moldau.core.quorum.voters import STATIC_VOTERS, ReplicaKey


def refusal(me: ReplicaKey, stored: StoredLog, peers: Sequence[Peer]) -> str | None:
    """Return the reason why node `me` must not recover the quorum from this log, or None if it may."""
    by_state = {peer.state: peer for peer in reversed(peers)}
    if peer := by_state.get(PeerState.HAS_LEADER):
        return (
            f"{peer} knows an active controller, so the cluster has a quorum: start this node as usual. If the "
            "majority was lost only seconds ago, try again"
        )
    if peer := by_state.get(PeerState.UNKNOWN):
        return f"{peer} is up, but cannot be queried ({peer.detail}): pass this node's full settings, or stop that node"
    voters = {peer.id for peer in peers if peer.votes} | ({me.id} if stored.voters.includes(me) else set())
    if stored.voters.is_majority(voters):
        return f"nodes {_listed(voters)} are a majority of the voters, so nothing needs recovery: start this node"
    if peer := by_state.get(PeerState.AHEAD):
        return (
            f"{peer} has a longer metadata log. Stop that node and run this command there. If it is only a broker, "
            "copy its meta.properties and __cluster_metadata-0 here, and pass their directory with --metadata-from"
        )
    return None


def report(me: ReplicaKey, stored: StoredLog, peers: Sequence[Peer]) -> list[str]:
    """Return the lines that the operator reads before confirming a quorum recovery."""
    supplier = stored.meta.node_id  # with --metadata-from, this is another node that was stopped to copy its log
    present = {me.id, supplier} | {peer.id for peer in peers if peer.state is not PeerState.ABSENT}
    absent = {*stored.voters.ids, *stored.image.brokers} - present
    silent = [peer for peer in peers if peer.state is PeerState.ABSENT and peer.id != supplier]
    return [
        f"Node {me.id} becomes the only voter of cluster {stored.meta.cluster_id}, "
        f"in place of nodes {_listed(stored.voters.ids)}.",
        *([f"The metadata log comes from node {supplier}, so that node is not lost."] if supplier != me.id else []),
        *(f"No response from {peer}: {peer.detail}." for peer in silent),
        "If one of those nodes still has its disk, start it and run this command again. If any of them is",
        "running but unreachable from here, stop it first: otherwise there will be two clusters.",
        "",
        "What may be lost:",
        *_metadata_losses(stored),
        *_record_losses(stored, absent),
        "",
        "Afterwards:",
        *_next_steps(me, stored, absent),
    ]


def _metadata_losses(stored: StoredLog) -> Iterator[str]:
    """Yield report lines about the metadata changes that a quorum recovery may lose."""
    written = datetime.fromtimestamp(stored.image.timestamp_ms / 1000, UTC)
    yield (
        f"- All metadata changes after offset {stored.end.offset - 1} (epoch {stored.end.epoch}), "
        f"written at {written:%Y-%m-%d %H:%M:%S} UTC."
    )
    yield "  Topics and partitions created since then are unknown, and deleted ones return, possibly with their old"
    yield "  records. Later reassignments and changes of configs, quotas, ACLs and passwords are undone: revoked access"
    yield "  works again."
    if stored.damage:
        yield f"- The log cannot be read beyond that offset: {stored.damage}."


def _record_losses(stored: StoredLog, absent: Collection[int]) -> Iterator[str]:
    """Yield report lines about the partitions that lose records if the `absent` nodes never return."""
    gone: dict[str, list[int]] = {}
    stale: dict[str, list[int]] = {}
    for name, topic in sorted(stored.image.topics_by_name.items()):
        for index, partition in enumerate(topic.partitions):
            if all(replica in absent for replica in partition.replicas):
                gone.setdefault(name, []).append(index)
            elif all(replica in absent for replica in complete_replicas(partition)):
                stale.setdefault(name, []).append(index)
    if gone:
        yield "- All records of these partitions, whose replicas are all on nodes that do not respond:"
        yield from (f"    {name}: {_listed(indexes)}" for name, indexes in gone.items())
    if stale:
        yield "- The newest records of these partitions, whose in-sync replicas are all on nodes that do not respond."
        yield "  They have no leader until such a node returns, or you run `moldau cluster elect --unclean`:"
        yield from (f"    {name}: {_listed(indexes)}" for name, indexes in stale.items())
    yield "- The newest records of any partition whose surviving replicas left the ISR after the metadata offset above."
    if not gone and not stale:
        yield "  At that offset, every partition had an in-sync replica on a surviving node."


def _next_steps(me: ReplicaKey, stored: StoredLog, absent: Collection[int]) -> Iterator[str]:
    """Yield the instructions that the operator follows after a quorum recovery."""
    yield f"1. Start node {me.id} and all other surviving nodes. Running brokers need no restart if node"
    yield f"   {me.id} was a voter or is in their {BOOTSTRAP}."
    yield "2. Every partition elects a leader again: the replica with the newest records. A partition with a replica"
    yield f"   on a lost node first waits for that node, up to {WAIT_CONFIG} (30 seconds by default)."
    yield "   Writes with acks=all resume once the partition has min.insync.replicas in-sync replicas."
    yield "3. Check ACLs, users and topics, and repeat the changes that are missing."
    yield "4. Add controllers with `moldau serve --join` and a controller listener. A controller that returns with"
    yield "   its old settings votes again only with controller.quorum.auto.join.enable=true."
    if lost := [id for id in absent if id in stored.image.brokers]:
        yield f"5. Remove each lost broker with `moldau cluster leave ID`: {_listed(lost)}."
    if stored.voters.kraft_version == STATIC_VOTERS:
        yield f"The quorum becomes dynamic (kraft.version 1). On each node, replace {VOTERS} with"
        yield f"{BOOTSTRAP} when you next restart it."
    if foreign := [broker.id for broker in stored.image.brokers.values() if not reports_log_ends(broker)]:
        yield f"Brokers {_listed(foreign)} run Apache Kafka or an earlier release. Their logs are not compared."
        yield "They delete partitions that the recovered metadata lacks: stop them and copy their directories first."


def _listed(numbers: Iterable[int]) -> str:
    return ", ".join(map(str, sorted(numbers)))
