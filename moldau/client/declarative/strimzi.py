"""Converts Strimzi's KafkaTopic, KafkaUser and KafkaConnector resources to declared items.

All versions of `kafka.strimzi.io` are accepted. Secrets in the same files supply passwords. Other kinds, and resources
that Strimzi's operators would not manage, are skipped with a note.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from typing import Any

from moldau.client.declarative.documents import DocumentTable, text_of, texts
from moldau.client.declarative.items import (
    ACL,
    CONNECTOR,
    QUOTA,
    USER,
    DeclaredState,
    InvalidDeclaration,
    ItemKey,
    PasswordSource,
)
from moldau.client.declarative.native_format import declare_topic, entity_text, number, relative_to_source
from moldau.security import acl_text
from moldau.security.acl import ANY_HOST, CLUSTER_NAME, AclBinding, AclPermissionType, AclResourceType, PatternType
from moldau.security.acl_text import OPERATIONS, RESOURCE_TYPES, AclSyntaxError
from moldau.security.sasl.scram import ScramMechanism

GROUP = "kafka.strimzi.io"
CLUSTER_LABEL = "strimzi.io/cluster"
SCRAM = "scram-sha-512"
TLS = "tls"
TLS_EXTERNAL = "tls-external"
_QUOTAS = {
    "producerByteRate": "producer_byte_rate",
    "consumerByteRate": "consumer_byte_rate",
    "requestPercentage": "request_percentage",
    "controllerMutationRate": "controller_mutation_rate",
}

Document = tuple[str, dict[str, Any]]  # the file name and the parsed content


def is_resource(document: Mapping[str, Any]) -> bool:
    """Return whether a document is a Kubernetes resource."""
    return "apiVersion" in document and "kind" in document


def declare(documents: Iterable[Document], wanted: DeclaredState, cluster: str = "") -> None:
    """Add the items of Strimzi resources to `wanted`, or raise InvalidDeclaration.

    A non-empty `cluster` selects the resources by their cluster label.
    """
    resources = _of_one_cluster([resource for document in documents for resource in _unpacked(*document)], cluster)
    secrets = {_name(content): content for _, content in resources if content["kind"] == "Secret"}
    for source, content in resources:
        kind = str(content["kind"])
        version = str(content["apiVersion"])
        read = _KINDS.get(kind) if version.partition("/")[0] == GROUP else None
        if read is not None:
            name = _name(content)
            if not name:
                raise InvalidDeclaration(f"{source}: a {kind} has no metadata.name")
            if _is_left_alone(content):
                wanted.notes.append(f"{source}: {kind} {name} is skipped: its annotations mark it as unmanaged")
                continue
            read(name, DocumentTable(content.get("spec"), f"{source}: {kind} {name}: spec"), source, wanted, secrets)
        elif kind != "Secret":
            wanted.notes.append(f"{source}: {kind} {_name(content)} is skipped: it is not a topic, user or connector")


def _unpacked(source: str, content: dict[str, Any]) -> list[Document]:
    """Return the resources in a Kubernetes list, or the resource itself if it is not a list."""
    if not str(content["kind"]).endswith("List") or not isinstance(content.get("items"), list):
        return [(source, content)]
    return [(source, item) for item in content["items"] if isinstance(item, dict) and is_resource(item)]


def _of_one_cluster(resources: list[Document], cluster: str) -> list[Document]:
    """Filter out the topics and users that are labelled for a different cluster.

    Raise InvalidDeclaration if no resource is labelled for `cluster`, or if `cluster` is empty and the labels name
    several clusters.
    """
    labels = [
        str(_metadata(content, "labels").get(CLUSTER_LABEL, ""))
        if content["kind"] in ("KafkaTopic", "KafkaUser")
        else ""
        for _, content in resources
    ]
    names = sorted(set(labels) - {""})
    if not cluster and len(names) > 1:
        raise InvalidDeclaration(
            f"the files are for the clusters {', '.join(names)} (see their {CLUSTER_LABEL} labels): select one "
            "cluster with --strimzi-cluster NAME"
        )
    if cluster and cluster not in names:
        raise InvalidDeclaration(f"no KafkaTopic or KafkaUser has the label {CLUSTER_LABEL}: {cluster}")
    return [item for item, label in zip(resources, labels, strict=True) if not cluster or label in ("", cluster)]


def _is_left_alone(content: Mapping[str, Any]) -> bool:
    """Return whether a resource's annotations tell Strimzi's operators not to manage it."""
    flags = {name: str(text).lower() for name, text in _metadata(content, "annotations").items()}
    return flags.get("strimzi.io/managed") == "false" or flags.get("strimzi.io/pause-reconciliation") == "true"


def _metadata(content: Mapping[str, Any], part: str) -> Mapping[str, Any]:
    """Return a resource's `labels` or `annotations`, as `part` selects, or an empty mapping."""
    metadata = content.get("metadata")
    section = metadata.get(part) if isinstance(metadata, dict) else None
    return section if isinstance(section, dict) else {}


def _name(content: Mapping[str, Any]) -> str:
    metadata = content.get("metadata")
    return str(metadata.get("name") or "") if isinstance(metadata, dict) else ""


def _topic(name: str, spec: DocumentTable, source: str, wanted: DeclaredState, _secrets: Mapping[str, Any]) -> None:
    """Add the topic and configs of a KafkaTopic resource to `wanted`."""
    declare_topic(spec.text("topicName") or name, spec, source, wanted)
    spec.end("partitions, replicas, config, topicName")


def _user(name: str, spec: DocumentTable, source: str, wanted: DeclaredState, secrets: Mapping[str, Any]) -> None:
    """Add the credentials, ACLs and quotas of a KafkaUser resource to `wanted`."""
    login = spec.table("authentication")
    kind = login.text("type")
    if kind == SCRAM:
        password = _password(name, login, source, secrets)
        wanted.add(ItemKey(USER, name, ScramMechanism.SCRAM_SHA_512.sasl_name), password, source)
    elif kind not in ("", TLS, TLS_EXTERNAL):
        raise InvalidDeclaration(f"{login.where}: type: valid values are {SCRAM}, {TLS}, {TLS_EXTERNAL}")
    if kind == TLS:
        wanted.notes.append(f"{source}: KafkaUser {name}: `moldau cert issue {name}` creates the certificate")
    known_as = f"CN={name}" if kind in (TLS, TLS_EXTERNAL) else name
    rights = spec.table("authorization")
    if rights.text("type", "simple") != "simple":
        raise InvalidDeclaration(f"{rights.where}: type: only simple is supported")
    for row in rights.rows("acls"):
        for entry in _entries(DocumentTable(row, f"{rights.where}: acls"), f"User:{known_as}"):
            wanted.add(ItemKey(ACL, acl_text.format_acl(entry)), None, source)
    quotas = spec.table("quotas")
    for strimzi_key, key in _QUOTAS.items():
        text = quotas.text(strimzi_key)
        if text:
            value = number(text, f"{quotas.where}: {strimzi_key}")
            wanted.add(ItemKey(QUOTA, entity_text({"user": known_as}), key), value, source)
    quotas.end(", ".join(_QUOTAS))
    spec.take("template")
    spec.end("authentication, authorization, quotas, template")


def _password(name: str, login: DocumentTable, source: str, secrets: Mapping[str, Any]) -> PasswordSource:
    """Return the password source of a KafkaUser with SCRAM.

    If the KafkaUser refers to a Secret, that Secret must be in the files, or InvalidDeclaration is raised. Otherwise
    the Secret with the user's name is used. Without either, the source is a generated password in `NAME.password`,
    beside the file `source`.
    """
    reference = login.table("password").table("valueFrom").table("secretKeyRef")
    secret = reference.text("name")
    key = reference.text("key")
    if not secret and name in secrets:  # Strimzi names a generated Secret after its user
        secret = name
        key = "password"
    if not secret:
        return PasswordSource(made=relative_to_source(source, f"{name}.password"))
    content = secrets.get(secret)
    if content is None:
        raise InvalidDeclaration(
            f"{login.where}: the password is in the Secret {secret}, but no file contains that Secret. Also pass the "
            f"output of: kubectl get secret {secret} -o yaml"
        )
    where = f"Secret {secret}"
    plain = DocumentTable(content.get("stringData"), where).left
    encoded = DocumentTable(content.get("data"), where).left
    if key in plain:
        return PasswordSource(text=text_of(plain[key], where))
    try:
        return PasswordSource(text=base64.b64decode(str(encoded[key]), validate=True).decode())
    except KeyError:
        raise InvalidDeclaration(f"{where} has no key {key}") from None
    except ValueError:
        raise InvalidDeclaration(f"{where}: {key} is not base64-encoded text") from None


def _entries(row: DocumentTable, principal: str) -> list[AclBinding]:
    """Convert one ACL rule of a KafkaUser to an ACL binding for each of its operations."""
    resource = row.table("resource")
    try:
        kind = acl_text.value_of(_dashed(resource.text("type")), RESOURCE_TYPES, "resource type")
        operations = [acl_text.value_of(_dashed(str(word)), OPERATIONS, "operation") for word in row.rows("operations")]
        if "operation" in row.left:  # API versions before v1 also allow a single `operation`
            operations.append(acl_text.value_of(_dashed(row.text("operation")), OPERATIONS, "operation"))
    except AclSyntaxError as error:
        raise InvalidDeclaration(f"{row.where}: {error}") from None
    if not operations:
        raise InvalidDeclaration(f"{row.where}: operations are missing")
    name = resource.text("name", "*")
    pattern = PatternType.PREFIXED if resource.text("patternType") == "prefix" else PatternType.LITERAL
    permission = AclPermissionType.DENY if row.text("type", "allow").lower() == "deny" else AclPermissionType.ALLOW
    name = CLUSTER_NAME if kind == AclResourceType.CLUSTER else name
    host = row.text("host", ANY_HOST)
    return [AclBinding(kind, name, pattern, principal, host, operation, permission) for operation in operations]


def _dashed(text: str) -> str:
    """Convert camel case to lower case with hyphens, such as `AlterConfigs` to `alter-configs`."""
    return "".join(f"-{letter.lower()}" if letter.isupper() else letter for letter in text).lstrip("-")


def _connector(name: str, spec: DocumentTable, source: str, wanted: DeclaredState, _secrets: Mapping[str, Any]) -> None:
    """Add the connector of a KafkaConnector resource to `wanted`."""
    config = spec.table("config")
    settings = {"name": name, "connector.class": spec.text("class"), **texts(config.left, config.where)}
    tasks = spec.positive_int("tasksMax")
    if tasks is not None:
        settings["tasks.max"] = str(tasks)
    state = "paused" if spec.text("pause").lower() == "true" else spec.text("state", "running")
    if state != "running":
        wanted.notes.append(
            f"{source}: KafkaConnector {name} will run once it is created, although it is declared as {state}"
        )
    wanted.add(ItemKey(CONNECTOR, name), settings, source)


_KINDS = {"KafkaTopic": _topic, "KafkaUser": _user, "KafkaConnector": _connector}
