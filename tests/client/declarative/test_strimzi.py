"""Strimzi's resources."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.client.declarative.documents import documents
from moldau.client.declarative.items import DeclaredState, InvalidDeclaration, ItemKey, PasswordSource, TopicSize
from moldau.client.declarative.strimzi import declare, is_resource


def wanted(text: str, cluster: str = "") -> DeclaredState:
    found = DeclaredState()
    declare([("k/a.yaml", document) for document in documents("k/a.yaml", text.encode())], found, cluster)
    return found


def resource(kind: str, spec: str, name: str = "alice", version: str = "v1") -> str:
    return f"apiVersion: kafka.strimzi.io/{version}\nkind: {kind}\nmetadata: {{name: {name}}}\nspec: {spec}\n---\n"


def test_kafka_topic_resources_of_every_api_version_are_read() -> None:
    text = "".join(
        resource("KafkaTopic", "{partitions: 3, replicas: 2, config: {retention.ms: 1000}}", version, version)
        for version in ("v1", "v1beta2", "v1beta1", "v1alpha1")
    )
    found = wanted(text + resource("KafkaTopic", "{topicName: My_Topic}", "my-topic")).items
    assert found[ItemKey("topic", "v1beta1")] == TopicSize(3, 2)
    assert found[ItemKey("setting", "v1", "retention.ms")] == "1000"
    assert found[ItemKey("topic", "My_Topic")] == TopicSize()


def test_kafka_user_resources_become_users_acls_and_quotas() -> None:
    acls = (
        "{type: simple, acls: [{resource: {type: transactionalId, name: a-, patternType: prefix}, operations: [Write]},"
        " {resource: {type: cluster}, operation: IdempotentWrite, type: deny, host: 10.0.0.1}]}"
    )
    found = wanted(
        resource("KafkaUser", f"{{authentication: {{type: scram-sha-512}}, authorization: {acls}}}")
        + resource("KafkaUser", "{authentication: {type: tls}, quotas: {producerByteRate: 5}}", "eve")
    )
    assert found.items == {
        ItemKey("user", "alice", "SCRAM-SHA-512"): PasswordSource(made="k/alice.password"),
        ItemKey("acl", "allow User:alice write on transactional-id prefixed a-"): None,
        ItemKey("acl", "deny User:alice idempotent-write on cluster from 10.0.0.1"): None,
        ItemKey("quota", "user=CN=eve", "producer_byte_rate"): 5.0,
    }
    assert "moldau cert issue eve" in found.notes[0]


def test_paused_unmanaged_and_internal_topics_are_skipped() -> None:
    """As `kubectl get kafkatopics -o yaml` has them on an older cluster."""
    offsets = resource("KafkaTopic", "{topicName: __consumer_offsets, config: {a: b}}", "consumer-offsets---84e7")
    paused = "paused, annotations: {strimzi.io/pause-reconciliation: 'true'}"
    unmanaged = "unmanaged, annotations: {strimzi.io/managed: 'false'}"
    managed = "managed, annotations: {strimzi.io/managed: 'true'}"
    found = wanted(offsets + "".join(resource("KafkaTopic", "{}", name) for name in (paused, unmanaged, managed)))
    assert list(found.items) == [ItemKey("topic", "managed")]
    assert len(found.notes) == 3


def test_resources_of_several_clusters_are_not_mixed() -> None:
    names = [f"{name}, labels: {{strimzi.io/cluster: {name}}}" for name in ("source", "target")]
    text = "".join(resource("KafkaTopic", "{}", name) for name in [*names, "everywhere"])
    with pytest.raises(InvalidDeclaration, match=r"for the clusters source, target.*--strimzi-cluster NAME"):
        wanted(text)
    assert [key.name for key in wanted(text, "target").items] == ["target", "everywhere"]
    with pytest.raises(InvalidDeclaration, match=r"has the label strimzi.io/cluster: other"):
        wanted(text, "other")


def test_passwords_are_read_from_kubernetes_secrets() -> None:
    login = "{authentication: {type: scram-sha-512, password: {valueFrom: {secretKeyRef: {name: s, key: p}}}}}"
    secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: s}\n"
    for data in ("data: {p: cGVuY2ls}", "stringData: {p: pencil}"):
        found = wanted(resource("KafkaUser", login) + secret + data).items
        assert found[ItemKey("user", "alice", "SCRAM-SHA-512")] == PasswordSource(text="pencil")
    made = "apiVersion: v1\nkind: Secret\nmetadata: {name: alice}\ndata: {password: cGVuY2ls}\n"
    found = wanted(resource("KafkaUser", "{authentication: {type: scram-sha-512}}") + made).items
    assert found[ItemKey("user", "alice", "SCRAM-SHA-512")] == PasswordSource(text="pencil"), (
        "the one that Strimzi made"
    )
    for more, problem in (
        ("", "kubectl get secret s"),
        (secret, "no key p"),
        (secret + "data: {p: '%'}", "not base64"),
    ):
        with pytest.raises(InvalidDeclaration, match=problem):
            wanted(resource("KafkaUser", login) + more)


def test_a_connector_that_should_not_run_is_named() -> None:
    for spec in ("{class: x, state: stopped}", "{class: x, pause: true}"):
        assert "although it is declared as" in wanted(resource("KafkaConnector", spec)).notes[0]
    assert wanted(resource("KafkaConnector", "{class: x, state: running, pause: false}")).notes == []


def test_connectors_in_a_list_are_read_and_other_resources_skipped() -> None:
    connector = resource("KafkaConnector", "{class: x.Y, tasksMax: 2, config: {topic: t}}", "logs").replace("\n---", "")
    items = "".join(f"  {line}\n" for line in connector.splitlines())
    found = wanted(
        f"apiVersion: v1\nkind: List\nitems:\n- {items.strip()}\n---\napiVersion: apps/v1\nkind: Deployment\n"
    )
    assert found.items[ItemKey("connector", "logs")] == {
        "name": "logs",
        "connector.class": "x.Y",
        "tasks.max": "2",
        "topic": "t",
    }
    assert found.notes == ["k/a.yaml: Deployment  is skipped: it is not a topic, user or connector"]
    assert not is_resource({"topics": {}})


@pytest.mark.parametrize(
    ("kind", "spec", "problem"),
    [
        ("KafkaTopic", "{partition: 1}", "partition is unknown"),
        ("KafkaTopic", "{partitions: none}", "not a positive integer"),
        ("KafkaUser", "{authentication: {type: kerberos}}", "valid values are scram-sha-512"),
        ("KafkaUser", "{authorization: {type: opa}}", "only simple"),
        ("KafkaUser", "{authorization: {acls: [{resource: {type: shop}, operations: [Read]}]}}", "resource type"),
        ("KafkaUser", "{authorization: {acls: [{resource: {type: topic}}]}}", "operations are missing"),
    ],
)
def test_an_invalid_resource_is_rejected_with_a_reason(kind: str, spec: str, problem: Any) -> None:
    with pytest.raises(InvalidDeclaration, match=problem):
        wanted(resource(kind, spec))
    with pytest.raises(InvalidDeclaration, match=r"no metadata\.name"):
        wanted(resource(kind, "{}", name="''"))
