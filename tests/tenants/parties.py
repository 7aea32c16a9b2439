"""The users of the isolation test. Every response that one of them gets is searched for the others' secrets.

Each party has a topic, three groups, a transactional id, a user, an ACL and a quota named `orders`, and the same again
named after its marker. Its records, offset metadata, assignments and client id contain the marker too.
"""

from __future__ import annotations

import itertools
import time
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from moldau.core.base.errors import ErrorCode as E
from moldau.core.base.ids import ZERO_UUID
from tests.support.tenants import Site
from tests.support.wire import batches
from tests.support.wire.connection import Closed, Wire
from tests.tenants.messages import BY_NAME, build, errors, leaves, texts

SAME = "orders"
SHARE_GROUP, WORKER = f"{SAME}-share", "worker"  # the group and member of each party's share session
LONG_MS = 900_000  # nothing expires during a test
PATIENCE_S = 30.0
TOPIC, GROUP = 2, 32  # config resource types
SETTINGS = {
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "1",
    "group.consumer.session.timeout.ms": str(LONG_MS),
    "group.consumer.max.session.timeout.ms": str(LONG_MS),
    "group.consumer.assignment.interval.ms": "0",
    "group.share.session.timeout.ms": str(LONG_MS),
    "group.share.max.session.timeout.ms": str(LONG_MS),
    "group.share.assignment.interval.ms": "0",
    "share.coordinator.state.topic.num.partitions": "1",
    "connections.max.idle.ms": str(2 * LONG_MS),
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "3",
}

ELSEWHERE = {E.NOT_LEADER_OR_FOLLOWER, E.NOT_COORDINATOR}
BUSY = {E.COORDINATOR_LOAD_IN_PROGRESS, E.COORDINATOR_NOT_AVAILABLE, E.CONCURRENT_TRANSACTIONS, E.LEADER_NOT_AVAILABLE}
# A node of a cluster may not have seen the last change yet.
LAGGING = {
    E.UNKNOWN_TOPIC_OR_PARTITION,
    E.UNKNOWN_TOPIC_ID,
    E.RESOURCE_NOT_FOUND,
    E.NOT_ENOUGH_REPLICAS,
    E.OFFSET_NOT_AVAILABLE,
    E.OFFSET_OUT_OF_RANGE,
}


class Leak(AssertionError):
    """A response shows something of another party, or a stored name."""


class Failed(AssertionError):
    """A request about the party's own things did not succeed."""


class Transaction(NamedTuple):
    id: str
    producer_id: int
    epoch: int

    def fields(self) -> dict[str, Any]:
        """For every version of the transaction APIs."""
        values = {"producer_id": self.producer_id, "producer_epoch": self.epoch}
        return {"transactionalId": self.id, **values, **{f"v3_and_below_{key}": each for key, each in values.items()}}


class Client:
    """One user's connections to all nodes. `first` is the index of the node that is asked first."""

    def __init__(self, site: Site, user: str, client_id: str, first: int) -> None:
        self.site = site
        self.user = user
        self.forbidden: list[bytes] = []
        self.forbidden_producers: set[int] = set()
        self.sent: set[bytes] = set()  # foreign names that were sent, and may since name the tenant's own things
        self.requests = 0
        self._client_id = client_id
        count = len(site.listeners)
        self.nodes = [(first + step) % count for step in range(count)]
        self._wires: dict[int, Wire] = {}

    def ask(self, api: str, request: Any, version: int, node: int) -> Any:
        """The response of one node; None if it closes the connection. Raises Leak."""
        if node not in self._wires:
            self._wires[node] = self.site.wire(self.user, node)
            self._wires[node].client_id = self._client_id
        self.requests += 1
        try:
            response = self._wires[node].call(request, BY_NAME[api].response, version)
        except Closed:
            response = None
        if response is None or api.startswith("Sasl"):
            self._wires.pop(node).close()
        if response is not None and self.forbidden:
            self._search(request, response, f"{api} v{version}")
        return response

    def send(self, api: str, request: Any, version: int) -> Any:
        """The response of the leader or coordinator."""
        for node in self.nodes:
            response = self.ask(api, request, version, node)
            if response is None or not errors(response) & ELSEWHERE:
                break
        return response

    def must(self, api: str, request: Any, version: int, shows: Sequence[Any] = (), error: int = 0) -> Any:
        """Raises Failed unless the response has only this error, and contains all of `shows`."""
        missing = {each.encode() if isinstance(each, str) else each for each in shows}
        is_cluster = len(self.nodes) > 1
        passing = BUSY | ELSEWHERE | (LAGGING if is_cluster else set())
        deadline = time.monotonic() + PATIENCE_S
        for attempt in itertools.count():
            # Each node lists only what it coordinates.
            response = self.ask(api, request, version, self.nodes[attempt % len(self.nodes)])
            codes = {-1} if response is None else errors(response)
            expected = codes == ({error} if error else set())
            if expected:
                found = b"\0".join(texts(response))
                missing = {each for each in missing if each not in found}
                if not missing:
                    break
            if not (is_cluster if expected else codes <= passing and codes) or time.monotonic() > deadline:
                raise Failed(f"{api} v{version} as {self.user}: {request} got {response}, without {missing}")
            if attempt >= len(self.nodes):
                time.sleep(0.005)
        return response

    def close(self) -> None:
        for wire in self._wires.values():
            wire.close()

    def _search(self, request: Any, response: Any, what: str) -> None:
        found = b"\0".join(texts(response))
        secrets = [each for each in self.forbidden if each in found]
        if secrets:
            echoes = [text for text in (*texts(request), *self.sent) if any(each in text for each in secrets)]
            for echo in sorted(echoes, key=len, reverse=True):
                found = found.replace(echo, b"")
        shown: list[object] = [each for each in secrets if each in found]
        producers = {value for name, value in leaves(response) if name == "producer_id"} & self.forbidden_producers
        if producers:
            shown += producers - {value for _, value in leaves(request) if type(value) is int}
        if shown:
            raise Leak(f"{what} shows {shown} to {self.user}: {request} got {response}")


class Party(Client):
    """A tenant's administrator, or with an empty `tenant` a super user."""

    def __init__(self, site: Site, tenant: str, user: str, marker: str, first: int) -> None:
        super().__init__(site, user, marker, first)
        self.tenant = tenant
        self.marker = marker
        self.names = (SAME, marker)
        self.retention = str(10**15 + int.from_bytes(marker.encode()[:4]))  # a marker for numeric settings
        self.topic_ids: dict[str, bytes] = {}
        self.members: dict[str, str] = {}
        self.transactions: dict[str, Transaction] = {}
        self.tokens: list[Any] = []
        self.session_id = 0
        self.session_epoch = 0
        self._session_node = 0
        self._numbers = itertools.count()
        self._worker = Client(site, user, marker, first)  # a share session ends with its connection

    def close(self) -> None:
        super().close()
        self._worker.close()

    def request(self, api: str, version: int, name: str = SAME, /, **values: Any) -> Any:
        """A request in which every topic, group and transactional id is `name`."""
        usual = {
            **dict.fromkeys(("topicName", "groupId", "transactionalId"), name),
            **dict.fromkeys(("group_instance_id", "cluster_id", "stream_queries")),
            "topic_id": self.topic_ids.get(name, ZERO_UUID),
            "partition_indexes": 0,
            "timeout_ms": 30_000,
            "committed_metadata": self.marker,
            "reason": self.marker,
        }
        return build(BY_NAME[api].request, version, usual | values)

    def do(self, api: str, version: int, name: str = SAME, /, shows: Collection[Any] = (), **values: Any) -> Any:
        return self.must(api, self.request(api, version, name, **values), version, list(shows))

    def fresh(self) -> str:
        """A name that is new to this party. The other tenant has it too, or will."""
        return f"{SAME}-{next(self._numbers)}"

    def populate(self) -> None:
        self.do("InitProducerId", 4, transactional_id=None)  # skips id 0, which is also the default of the field
        self.do("FindCoordinator", 3, key=SAME, key_type=0)
        self.do("FindCoordinator", 3, key=SAME, key_type=1)
        for name in self.names:
            self.create_topic(name, partitions=2)
            self.produce(name)
            self.members[name] = self.join(name)
            self.do("OffsetCommit", 8, name, member_id=self.members[name], generation_id_or_member_epoch=1)
            self.do("ConsumerGroupHeartbeat", 1, f"{name}-next", **self.subscription(name))
            self.do("ShareGroupHeartbeat", 1, self.share_group(f"{name}-share", name), **self.subscription(name))
            self.do("IncrementalAlterConfigs", 1, **self.setting(GROUP, name))
            open_one = self.transactions[name] = self.begin(name, name, partition=1)
            batch = transactional(self.marker, open_one)
            self.do("Produce", 9, name, transactional_id=name, acks=-1, index=1, records=batch)
            self.do("AlterUserScramCredentials", 0, deletions=[], **self.credential(name))
            self.do("CreateAcls", 3, **self.acl(name))
            for kind in ("user", "client-id"):
                self.do("AlterClientQuotas", 1, **self.quota(kind, name))
            self.tokens.append(self.do("CreateDelegationToken", 3, **self.token_fields()))
        self._open_session()
        assert self._advance_share_session()

    def secrets(self) -> list[bytes]:
        words = [self.marker, self.retention, *(token.token_id for token in self.tokens), *self.members.values()]
        return [*(word.encode() for word in words), *(token.hmac for token in self.tokens), *self.topic_ids.values()]

    def create_topic(self, name: str, partitions: int = 1) -> str:
        created = self.do("CreateTopics", 7, name, **self.topic_fields(partitions))
        self.topic_ids[name] = created.topics[0].topic_id
        return name

    def topic_fields(self, partitions: int = 1) -> dict[str, Any]:
        setting = {"configs__name": "retention.ms", "configs__value": self.retention}
        return {"num_partitions": partitions, "replication_factor": -1, "assignments": [], **setting}

    def batch(self) -> bytes:
        return batches.build([self.marker.encode()])

    def produce(self, topic: str) -> None:
        self.do("Produce", 9, topic, transactional_id=None, acks=-1, records=self.batch())

    def join_fields(self) -> dict[str, Any]:
        return {
            "session_timeout_ms": LONG_MS,
            "rebalance_timeout_ms": LONG_MS,
            "member_id": "",
            "protocol_type": "connect",
            "protocols__name": "range",
            "metadata": self.marker.encode(),
        }

    def sync_fields(self, member: str) -> dict[str, Any]:
        protocol = {"protocol_type": "connect", "protocol_name": "range"}
        return {"generation_id": 1, "member_id": member, "assignment": self.marker.encode(), **protocol}

    def join(self, group: str, *, sync: bool = True) -> str:
        """As the only member of a new classic group; returns the member id."""
        member: str = self.do("JoinGroup", 3, group, **self.join_fields()).member_id
        if sync:
            self.do("SyncGroup", 3, group, **self.sync_fields(member))
        return member

    def subscription(self, topic: str) -> dict[str, Any]:
        return {
            **dict.fromkeys(("instance_id", "rack_id", "subscribed_topic_regex", "server_assignor")),
            "member_id": f"{self.marker}-member",
            "rebalance_timeout_ms": LONG_MS,
            "topic_partitions": [],
            "subscribed_topic_names": topic,
        }

    def share_group(self, group: str, topic: str = SAME) -> str:
        """Create an empty one that starts at the first record of partition 0."""
        self.do("AlterShareGroupOffsets", 0, topic, groupId=group, start_offset=0)
        return group

    def share_fields(self, group: str) -> dict[str, Any]:
        """Of a ShareFetch that opens a session."""
        return {"groupId": group, "member_id": WORKER, "acknowledgement_batches": [], "forgotten_topics_data": []}

    def open_share_sessions(self, group: str) -> None:
        """On every node, so that the next epoch is 1. The member keeps its records."""
        for node in self.nodes:
            self.ask("ShareFetch", self.request("ShareFetch", 1, **self.share_fields(group), topics=[]), 1, node)

    def init_producer(self, id: str) -> Transaction:
        given = self.do("InitProducerId", 4, id, transaction_timeout_ms=LONG_MS)
        return Transaction(id, given.producer_id, given.producer_epoch)

    def begin(self, id: str, topic: str = SAME, partition: int = 0) -> Transaction:
        transaction = self.init_producer(id)
        self.do("AddPartitionsToTxn", 3, topic, **transaction.fields(), partitions=partition)
        return transaction

    def setting(self, kind: int, name: str) -> dict[str, Any]:
        key, value = ("retention.ms", self.retention) if kind == TOPIC else ("consumer.session.timeout.ms", "800000")
        return {"resource_type": kind, "resource_name": name, "configs__name": key, "configs__value": value}

    def credential(self, user: str) -> dict[str, Any]:
        return {"name": user, "mechanism": 1, "iterations": 4096, "salt": b"salt", "salted_password": bytes(32)}

    def acl(self, name: str, kind: int = 2, user: str | None = None, operation: int = 3) -> dict[str, Any]:
        """The fields of an ACL that allows something, and of the filter that finds it."""
        values = {"resource_type": kind, "resource_name": name, "principal": f"User:{user or name}", "host": "*"}
        filters = {f"{key}_filter": value for key, value in values.items()}
        return {**values, **filters, "operation": operation, "permission_type": 3}

    def quota(self, kind: str, name: str | None) -> dict[str, Any]:
        return {"entity_type": kind, "entity_name": name, "key": "producer_byte_rate", "value": 1e9}

    def token_fields(self) -> dict[str, Any]:
        owner = dict.fromkeys(("owner_principal_type", "owner_principal_name"))
        return {**owner, "principal_type": "User", "principal_name": SAME, "max_lifetime_ms": -1}

    def fetch_fields(self) -> dict[str, Any]:
        return {
            "rack_id": "",
            "replica_directory_id": ZERO_UUID,
            "forgotten_topics_data": [],
            "partition_max_bytes": 1 << 20,
        }

    def _open_session(self) -> None:
        request = self.request("Fetch", 13, **self.fetch_fields(), session_epoch=0)
        self.must("Fetch", request, 13, [self.marker])
        for node in self.nodes:
            response = self.ask("Fetch", request, 13, node)
            if not errors(response):
                self._session_node = node
                self.session_id = response.session_id
        assert self.session_id

    def session_is_intact(self) -> bool:
        """Whether the fetch session and the share session exist, and nobody else has advanced their epochs."""
        self.session_epoch += 1
        session = {"session_id": self.session_id, "session_epoch": self.session_epoch}
        request = self.request("Fetch", 13, **self.fetch_fields(), **session, topics=[])
        return not errors(self.ask("Fetch", request, 13, self._session_node)) and self._advance_share_session()

    def _advance_share_session(self) -> bool:
        fields = self.share_fields(SHARE_GROUP)
        request = self.request("ShareFetch", 1, **fields, share_session_epoch=self.session_epoch, topics=[])
        return not errors(self._worker.send("ShareFetch", request, 1))


def transactional(value: str, transaction: Transaction) -> bytes:
    """A batch with the transactional attribute."""
    plain = batches.build([value.encode()], batches.Producer(transaction.producer_id, transaction.epoch, 0))
    return batches.seal(b"\0\x10" + plain[23:])
