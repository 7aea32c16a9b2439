"""The file source's settings for Kubernetes metadata."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from moldau.connect.settings import BadSettings, Setting

if TYPE_CHECKING:
    from moldau.connect.files.kubernetes.watch import PodWatch


class KubernetesSettings:
    """Settings that add a pod's metadata to the lines of its containers."""

    has_pod_metadata = Setting(
        "kubernetes.metadata", bool, False, doc="Whether container logs get their pod's labels and owner."
    )
    pod_annotations = Setting(
        "kubernetes.annotations", list[str], None, doc="The annotations to add, as names or globs such as `team/*`."
    )
    kubernetes_url = Setting(
        "kubernetes.url", str, None, doc="The API server's https:// URL. In a pod, the default is the pod's cluster."
    )
    kubernetes_credentials = Setting(
        "kubernetes.credentials.directory",
        str,
        "/var/run/secrets/kubernetes.io/serviceaccount",
        doc="The directory with the files `token` and `ca.crt`. They are read again for each request.",
    )
    kubernetes_timeout_ms = Setting(
        "kubernetes.timeout.ms",
        int,
        10_000,
        least=1,
        doc="How long to wait for the API server. At a start, lines wait at most this long for the list of pods.",
    )
    deleted_pods_ms = Setting(
        "kubernetes.forget.ms", int, 600_000, least=0, doc="How long the metadata of a deleted pod is kept."
    )

    def kubernetes_problems(self, *, is_container: bool) -> dict[str, str]:
        """Return an error message for each invalid setting. The environment is checked only when the task starts."""
        problems = {}
        if self.has_pod_metadata and not is_container:
            problems["kubernetes.metadata"] = "it applies only to container logs; set container.format"
        if self.pod_annotations and not self.has_pod_metadata:
            problems["kubernetes.annotations"] = "it has no effect without kubernetes.metadata=true"
        if self.kubernetes_url and not self.kubernetes_url.startswith("https://"):
            problems["kubernetes.url"] = "it must begin with https://, because requests carry a token"
        return problems

    def pod_watch(self, name: str, node: str | None) -> PodWatch:
        """Create a connector's watch of a node's pods. Raise BadSettings if the node or the API server is unknown."""
        from moldau.connect.files.kubernetes.pods import Pods
        from moldau.connect.files.kubernetes.watch import ApiServer, PodWatch
        from moldau.connect.web.endpoint import parse_url

        if node is None:
            raise BadSettings({"node": "kubernetes.metadata needs the node's name; set it or the variable NODE_NAME"})
        url = parse_url(self.kubernetes_url or _own_cluster_url(), "kubernetes.url")
        api = ApiServer(url, Path(self.kubernetes_credentials), self.kubernetes_timeout_ms / 1000)
        return PodWatch(name, api, node, Pods(self.pod_annotations or (), self.deleted_pods_ms))


def _own_cluster_url() -> str:
    """Return the API server's URL from a pod's environment. Raise BadSettings outside a pod."""
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    if not host:
        raise BadSettings({"kubernetes.url": "kubernetes.metadata needs it, because the worker is not in a pod"})
    port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
    return f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
