"""The chart's log collector gets pod metadata from a real API server, with the chart's settings and rights."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from moldau.connect import Positions
from moldau.connect.files.kubernetes import watch
from moldau.connect.files.source import FileSource
from tests.support.deploy.chart_values import VALUES
from tests.support.deploy.kubernetes import CORE, NAME, NAMESPACE, ControlPlane
from tests.support.security.certificates import OURS, authority
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external

APP = "kubernetes.pod_labels.app"


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")) as started:
        done = started.run("helm", "install", *started.chart_arguments(VALUES["logs with metadata"]))
        assert done.returncode == 0, done.stderr
        started.request("POST", f"{CORE}/serviceaccounts", {"metadata": {"name": "default"}})
        yield started


@pytest.fixture(autouse=True)
def in_a_pod(api: ControlPlane, monkeypatch: pytest.MonkeyPatch) -> None:
    """Name the API server as the kubelet does, because the chart sets no URL."""
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", api.url.rpartition(":")[2])


class Node:
    """A node's log folder and its collector."""

    def __init__(self, api: ControlPlane, directory: Path) -> None:
        self._api = api
        self._directory = directory
        self._logs: dict[str, Path] = {}
        daemons = api.request("GET", f"/apis/apps/v1/namespaces/{NAMESPACE}/daemonsets/{NAME}-logs")
        pod = daemons["spec"]["template"]["spec"]
        assert pod["automountServiceAccountToken"]
        self.account = pod["serviceAccountName"]
        self.mount_token(self.account)
        (directory / "ca.crt").write_bytes(authority(OURS).certificate)
        files = api.request("GET", f"{CORE}/configmaps/{NAME}-logs")["data"]
        config = json.loads(files["container-logs.json"])["config"]
        settings = {name: value for name, value in config.items() if name.startswith(("kubernetes.", "container."))}
        settings |= {"file": f"{directory}/*/*/*.log", "topic": "t", "record.max.bytes": "8192"}
        settings["kubernetes.credentials.directory"] = str(directory)
        self.source = FileSource("collector", settings)
        self.source.node = "here"

    def mount_token(self, account: str) -> None:
        issued = self._api.request("POST", f"{CORE}/serviceaccounts/{account}/token", {"spec": {}})
        (self._directory / "token").write_text(issued["status"]["token"])

    def add_pod(self, name: str, node: str = "here", **metadata: Any) -> None:
        spec = {"nodeName": node, "containers": [{"name": "app", "image": "app"}]}
        metadata |= {"name": name, "labels": {"app": name}}
        uid = self._api.request("POST", f"{CORE}/pods", {"metadata": metadata, "spec": spec})["metadata"]["uid"]
        self._logs[name] = self._directory / f"{NAMESPACE}_{name}_{uid}/app/0.log"
        self._logs[name].parent.mkdir(parents=True)

    def metadata_of(self, pod: str) -> dict[str, str]:
        """Log a line in a pod, and return the metadata of its record."""
        with self._logs[pod].open("a") as log:
            log.write("2026-03-14T09:00:04Z stdout F hello\n")
        (record,) = wait_until(lambda: (batch := self.source.poll(0.1)) and list(batch.records))
        return {name: value for name, value in record.value.items() if name.startswith("kubernetes.")}

    @contextmanager
    def collecting(self) -> Iterator[None]:
        self.source.start(Positions())
        try:
            yield
        finally:
            self.source.stop()
        wait_until(lambda: all(thread.name != "collector-pods" for thread in threading.enumerate()))


def test_lines_get_the_metadata_of_the_nodes_pods(api: ControlPlane, tmp_path: Path) -> None:
    node = Node(api, tmp_path)
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web-5d", "uid": "1", "controller": True}
    node.add_pod("web", annotations={"team/name": "shop", "other": "x"}, ownerReferences=[owner])
    node.add_pod("far", node="elsewhere")
    node.add_pod("wordy", annotations={"team/notes": "x" * 9000})
    with node.collecting():
        assert node.metadata_of("web") == {
            APP: "web",
            "kubernetes.pod_annotations.team/name": "shop",
            "kubernetes.pod_owner": "ReplicaSet/web-5d",
        }
        assert node.metadata_of("far") == node.metadata_of("wordy") == {}
        node.add_pod("job")
        api.request("DELETE", f"{CORE}/pods/job?gracePeriodSeconds=0")
        api.request("PATCH", f"{CORE}/pods/web", {"metadata": {"labels": {"app": "changed"}}})
        wait_until(lambda: node.metadata_of("web")[APP] == "changed")
        assert node.metadata_of("job") == {APP: "job"}
        assert (node.source.metadata_problem, node.source.counts["records_without_pod_metadata"]) == ("", 2)


def test_lines_flow_while_access_is_lost(api: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "_WATCH_S", 1)
    node = Node(api, tmp_path)
    node.add_pod("known")
    with node.collecting():
        node.mount_token("default")
        wait_until(lambda: "status 403; allow the service account" in node.source.metadata_problem)
        node.add_pod("new")
        assert (node.metadata_of("known"), node.metadata_of("new")) == ({APP: "known"}, {})
        node.mount_token(node.account)
        wait_until(lambda: not node.source.metadata_problem)
        assert node.metadata_of("new") == {APP: "new"}
