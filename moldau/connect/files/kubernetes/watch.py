"""Lists and watches the pods of one node, on its own thread.

It asks only for the pods' metadata, so their specifications and environment variables never reach this process.
"""

from __future__ import annotations

import logging
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPException, HTTPResponse, HTTPSConnection
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlencode

import msgspec

from moldau.client.net.http_client import BaseUrl
from moldau.connect.batching import TargetUnavailable
from moldau.connect.files.kubernetes.pods import Metadata, Pods
from moldau.connect.retries import RetryPolicy
from moldau.security.tls.trust import client_context

logger = logging.getLogger("moldau.connect")

_WATCH_S = 60  # The server ends each watch after this time, so a longer silence shows a dead connection.
_PAUSE_MS = 500  # the shortest time between two watches
_BACKOFF_MAX_MS = 30_000
_RESPONSE_BYTES = 256 << 20  # enough for a thousand pods with the largest annotations that Kubernetes allows
_ADVICE = {
    401: "check the token in kubernetes.credentials.directory",
    403: "allow the service account to list and watch pods in all namespaces",
}


class ApiServer(NamedTuple):
    """How to reach the API server. The directory `credentials` has the files `token` and `ca.crt`."""

    url: BaseUrl
    credentials: Path
    timeout_s: float


class _Object(msgspec.Struct):
    """A pod, a bookmark, or an error with its `code`."""

    metadata: Metadata
    code: int = 0


class _PodList(msgspec.Struct):
    metadata: Metadata
    items: list[_Object] | None = None


class _Event(msgspec.Struct):
    type: str
    object: _Object


class PodWatch:
    """Keeps `pods` up to date. While that fails, `problem` has the reason, and the known pods stay."""

    def __init__(self, name: str, api: ApiServer, node: str, pods: Pods) -> None:
        self.pods = pods
        self.problem = ""
        self._name = name
        self._api = api
        self._node = node
        self._version = ""  # where the next watch resumes; empty if the pods must be listed first
        self._socket: socket.socket | None = None
        self._has_tried = threading.Event()
        self._is_stopped = threading.Event()

    def start(self) -> None:
        """Start the thread, and wait a limited time for its first attempt, so that the first lines get metadata."""
        threading.Thread(target=self._run, name=f"{self._name}-pods", daemon=True).start()
        self._has_tried.wait(self._api.timeout_s)

    def stop(self) -> None:
        """Make the thread end, without waiting for it."""
        self._is_stopped.set()
        if self._socket is not None:
            with suppress(OSError):
                self._socket.shutdown(socket.SHUT_RD)

    def _run(self) -> None:
        retries = RetryPolicy(_PAUSE_MS, _BACKOFF_MAX_MS, None)
        while not self._is_stopped.is_set():
            try:
                if not self._version:
                    self._list()
                self._watch()
                retries.reset()
            except (OSError, HTTPException, ValueError, msgspec.DecodeError) as error:
                self._version = ""  # The server may come back with another history.
                self._report(error)
                retries.failed(TargetUnavailable(self.problem))
            self._has_tried.set()
            self._is_stopped.wait(max(retries.left_s, _PAUSE_MS / 1000))

    def _report(self, error: Exception) -> None:
        """Set `problem`, and log it if it is new."""
        problem = f"lines of new pods get no Kubernetes metadata from {self._api.url.url}: {error}"
        if isinstance(error, FileNotFoundError):
            problem += "; mount a service account's token and ca.crt, or set kubernetes.credentials.directory"
        if problem != self.problem and not self._is_stopped.is_set():
            logger.warning("%s: %s", self._name, problem)
        self.problem = problem

    def _list(self) -> None:
        # Version 0 lets the server respond from its cache, which has an index by node.
        with self._get("PartialObjectMetadataList", {"resourceVersion": "0"}) as response:
            listed = msgspec.json.decode(response.read(_RESPONSE_BYTES), type=_PodList)
        self.pods.replace([pod.metadata for pod in listed.items or ()], time.monotonic())
        self.pods.expire(time.monotonic())
        self._version = listed.metadata.resource_version
        if not listed.items:
            logger.warning("%s: Kubernetes has no pods on the node %r; check `node`", self._name, self._node)

    def _watch(self) -> None:
        """Apply the changes of pods until the server ends the watch."""
        query = {
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": self._version,
            "timeoutSeconds": str(_WATCH_S),
        }
        with self._get("PartialObjectMetadata", query, quiet_s=_WATCH_S) as response:
            if self.problem:
                logger.info("%s: Kubernetes metadata is available again", self._name)
            self.problem = ""
            self._has_tried.set()
            while self._version and not self._is_stopped.is_set() and (line := response.readline(_RESPONSE_BYTES)):
                self._apply(msgspec.json.decode(line, type=_Event))

    def _apply(self, event: _Event) -> None:
        """Apply one event of a watch. Raise HTTPException for an error other than an expired version."""
        pod = event.object.metadata
        if event.type == "ERROR" and event.object.code != HTTPStatus.GONE:
            raise HTTPException(f"the watch fails with status {event.object.code}")
        self._version = "" if event.type == "ERROR" else pod.resource_version
        if event.type in ("ADDED", "MODIFIED"):
            self.pods.put(pod)
        elif event.type == "DELETED":
            self.pods.delete(pod.log_uid, time.monotonic())
        self.pods.expire(time.monotonic())

    @contextmanager
    def _get(self, kind: str, query: dict[str, str], quiet_s: float = 0) -> Iterator[HTTPResponse]:
        """Request the node's pods as `kind`. The body may pause for `quiet_s` seconds beyond the timeout."""
        url, credentials, timeout_s = self._api
        # Read both files for each request, because the kubelet replaces them.
        token = "".join((credentials / "token").read_text().split())
        tls = client_context(ca_text=(credentials / "ca.crt").read_text())
        headers = {
            "Authorization": f"Bearer {token}",
            "Accept": f"application/json;as={kind};g=meta.k8s.io;v=v1",
            "User-Agent": "moldau-connect",
        }
        query = query | {"fieldSelector": f"spec.nodeName={self._node}"}
        with closing(HTTPSConnection(url.host, url.port, timeout=timeout_s, context=tls)) as connection:
            connection.request("GET", f"{url.path}/api/v1/pods?{urlencode(query)}", headers=headers)
            self._socket = connected = connection.sock
            with connection.getresponse() as response:
                if response.status != HTTPStatus.OK:
                    advice = _ADVICE.get(response.status, "check the API server and kubernetes.url")
                    raise HTTPException(f"status {response.status}; {advice}")
                connected.settimeout(timeout_s + quiet_s)
                yield response
