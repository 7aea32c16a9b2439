"""Keeps the record fields of a node's pods, including recently deleted ones. It does no I/O."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase

import msgspec

# The kubelet names a static pod's log folder after this annotation, and not after the uid in the API server.
_STATIC_UID = "kubernetes.io/config.mirror"


class Owner(msgspec.Struct):
    kind: str
    name: str
    controller: bool = False


class Metadata(msgspec.Struct, rename="camel"):
    """The part of a Kubernetes object's `metadata` that is used here."""

    namespace: str = ""
    name: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    owner_references: list[Owner] = []

    @property
    def log_uid(self) -> str:
        """The uid in the path of the pod's logs."""
        return self.annotations.get(_STATIC_UID, self.uid)


class Pods:
    """Maps pods to the fields of their records. One thread may change it while others call `fields_of`.

    A deleted pod is kept for `deleted_ms`, because its last lines may still be unread.
    """

    def __init__(self, annotations: Sequence[str], deleted_ms: int) -> None:
        self._annotations = annotations
        self._deleted_s = deleted_ms / 1000
        self._fields: dict[str, dict[str, str]] = {}  # by uid
        self._uids: dict[tuple[str, str], str] = {}  # of the newest pod with each namespace and name
        self._expiry_s: dict[str, float] = {}  # by the uid of a deleted pod

    def fields_of(self, container: Mapping[str, str]) -> Mapping[str, str] | None:
        """Return the fields for a container with `namespace`, `pod` and perhaps `pod_uid`, or None if it is unknown."""
        name = container.get("namespace", ""), container["pod"]
        return self._fields.get(container.get("pod_uid") or self._uids.get(name, ""))

    def put(self, pod: Metadata) -> None:
        """Add a pod, or replace its fields."""
        fields = {f"kubernetes.pod_labels.{name}": value for name, value in pod.labels.items()}
        for name, value in pod.annotations.items():
            if any(fnmatchcase(name, pattern) for pattern in self._annotations):
                fields[f"kubernetes.pod_annotations.{name}"] = value
        if pod.owner_references:
            owner = max(pod.owner_references, key=lambda owner: owner.controller)
            fields["kubernetes.pod_owner"] = f"{owner.kind}/{owner.name}"
        self._fields[pod.log_uid] = fields
        self._uids[pod.namespace, pod.name] = pod.log_uid
        self._expiry_s.pop(pod.log_uid, None)

    def delete(self, uid: str, now_s: float) -> None:
        """Note that a pod is deleted, so that `expire` forgets it later."""
        self._expiry_s.setdefault(uid, now_s + self._deleted_s)

    def replace(self, pods: Sequence[Metadata], now_s: float) -> None:
        """Apply a complete list of the node's pods. Known pods that it lacks count as deleted."""
        for uid in self._fields:
            self.delete(uid, now_s)
        for pod in pods:
            self.put(pod)

    def expire(self, now_s: float) -> None:
        """Forget the pods that were deleted long enough ago."""
        expired = [uid for uid, expiry_s in self._expiry_s.items() if expiry_s <= now_s]
        for uid in expired:
            del self._expiry_s[uid]
            self._fields.pop(uid, None)
        if expired:
            self._uids = {name: uid for name, uid in self._uids.items() if uid in self._fields}
