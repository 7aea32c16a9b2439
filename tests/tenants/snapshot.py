"""Everything that a super user can read from the cluster, by stored name."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from moldau.security.tenants.settings import TENANT_RESOURCE, USAGE
from tests.support.waiting import wait_until
from tests.tenants.parties import GROUP, TOPIC, Party
from tests.tenants.samples import ANY_ACL, BROKER

Snapshot = dict[tuple[str, str], str]  # by kind and stored name


def settled_snapshot(root: Party, without: str) -> Snapshot:
    """All but the tenant `without`, once replication and the ends of transactions have stopped changing it."""
    taken = [_snapshot(root, without)]

    def is_settled() -> bool:
        taken.append(_snapshot(root, without))
        return taken[-1] == taken[-2] and not any("'Prepare" in state for state in taken[-1].values())

    wait_until(is_settled, "the cluster is at rest")
    return taken[-1]


def _snapshot(root: Party, without: str) -> Snapshot:
    def is_kept(name: str) -> bool:
        return not name.startswith(f"{without}.") and f"{without}/" not in name

    found: Snapshot = {}
    for topic in root.do("Metadata", 12, topics=None).topics:
        if is_kept(topic.name):
            found["topic", topic.name] = repr((topic.topic_id, [each.replica_nodes for each in topic.partitions]))
            if not topic.is_internal:
                found["records", topic.name] = repr(list(_records(root, topic)))
    groups = _on_all(root, "ListGroups", 5, states_filter=[], types_filter=[])
    for group in (each for listed in groups for each in listed.groups if is_kept(each.group_id)):
        if group.group_type == "share":
            found["group", group.group_id] = repr(root.do("ShareGroupDescribe", 1, group.group_id).groups)
            offsets = root.do("DescribeShareGroupOffsets", 0, group.group_id, topics=None)
            found["offsets", group.group_id] = repr(offsets.groups)
            continue
        api = ("ConsumerGroupDescribe", 1) if group.group_type == "consumer" else ("DescribeGroups", 5)
        found["group", group.group_id] = repr(root.do(*api, group.group_id).groups)
        found["offsets", group.group_id] = repr(root.do("OffsetFetch", 7, group.group_id, topics=None).topics)
    for listed in _on_all(root, "ListTransactions", 1, state_filters=[]):
        for id in filter(is_kept, (each.transactional_id for each in listed.transaction_states)):
            found["transaction", id] = repr(root.do("DescribeTransactions", 0, id).transaction_states)
    for each in root.do("ListConfigResources", 1, resource_types=[TOPIC, GROUP, TENANT_RESOURCE]).config_resources:
        if is_kept(each.resource_name):
            found[f"config {each.resource_type}", each.resource_name] = _config(
                root, each.resource_type, each.resource_name
            )
    found["config", "brokers"] = _config(root, BROKER, "")
    found["cluster", "brokers"] = repr(sorted(map(repr, root.do("DescribeCluster", 1).brokers)))
    features = root.do("ApiVersions", 3, client_software_name="test", client_software_version="1").finalized_features
    found["cluster", "features"] = repr(features)
    return found | {key: state for key, state in _security(root) if is_kept(key[1])}


def _security(root: Party) -> Iterator[tuple[tuple[str, str], str]]:
    for resource in root.do("DescribeAcls", 3, **ANY_ACL).resources:
        for acl in resource.acls:
            yield ("acl", f"{resource.resource_type} {resource.pattern_type} {resource.resource_name} {acl}"), ""
    for entry in root.do("DescribeClientQuotas", 1, components=[]).entries:
        yield ("quota", repr(entry.entity)), repr(entry.values)
    for user in root.do("DescribeUserScramCredentials", 0, users=None).results:
        yield ("user", user.user), repr(user.credential_infos)
    for token in root.do("DescribeDelegationToken", 3, owners=None).tokens:
        yield ("token", f"{token.principal_name} {token.token_id}"), repr(token)


def _on_all(root: Party, api: str, version: int, **values: Any) -> list[Any]:
    return [root.ask(api, root.request(api, version, **values), version, node) for node in root.nodes]


def _records(root: Party, topic: Any) -> Iterator[tuple[int, int, int, bytes]]:
    for index in range(len(topic.partitions)):
        start = root.do("ListOffsets", 7, topic.name, replica_id=-1, partition_index=index, timestamp=-2)
        offset = start.topics[0].partitions[0].offset
        fetched = root.do("Fetch", 12, topic.name, **root.fetch_fields(), partition=index, fetch_offset=offset)
        part = fetched.responses[0].partitions[0]
        yield offset, part.last_stable_offset, part.high_watermark, bytes(part.records or b"")


def _config(root: Party, kind: int, name: str) -> str:
    (result,) = root.do("DescribeConfigs", 4, resource_type=kind, resource_name=name, configuration_keys=None).results
    return repr([(each.name, each.value) for each in result.configs if not each.name.startswith(USAGE)])
