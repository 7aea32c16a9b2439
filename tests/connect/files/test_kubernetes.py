"""Pod metadata without an API server. tests/deploy/test_pod_metadata.py uses a real one."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from moldau.connect import BadSettings
from moldau.connect.files.kubernetes import watch
from moldau.connect.files.kubernetes.pods import Metadata, Owner, Pods
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics
from tests.support.brokers.ports import free_port
from tests.support.security.certificates import OURS, authority

WEB = {"namespace": "shop", "pod": "web"}


def pod(uid: str) -> Metadata:
    return Metadata("shop", "web", uid, labels={"v": uid})


def test_a_replaced_pod_keeps_its_own_labels_until_it_expires() -> None:
    pods = Pods((), deleted_ms=10_000)
    pods.put(pod("old"))
    for now_s in (0, 9):
        pods.replace([pod("new")], now_s)
        pods.expire(now_s)
    assert pods.fields_of(WEB | {"pod_uid": "old"}) == {"kubernetes.pod_labels.v": "old"}
    pods.expire(10)
    assert pods.fields_of(WEB | {"pod_uid": "old"}) is None
    pods.expire(100)
    assert pods.fields_of(WEB) == {"kubernetes.pod_labels.v": "new"}


def test_a_static_pod_is_found_by_its_hash_and_the_controller_is_its_owner() -> None:
    pods = Pods((), 0)
    owners = [Owner("ConfigMap", "a"), Owner("Node", "b", controller=True)]
    pods.put(Metadata(uid="1", annotations={"kubernetes.io/config.mirror": "hash"}, owner_references=owners))
    assert pods.fields_of(WEB | {"pod_uid": "hash"}) == {"kubernetes.pod_owner": "Node/b"}


def pod_watch(**settings: str) -> watch.PodWatch:
    return FileSource("c", {"file": "a", "topic": "t", **settings}).pod_watch("c", "node")


@pytest.mark.parametrize(("host", "url"), [("127.0.0.1", "https://127.0.0.1:6443"), ("::1", "https://[::1]:6443")])
def test_in_a_pod_the_environment_names_the_api_server(monkeypatch: pytest.MonkeyPatch, host: str, url: str) -> None:
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", host)
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "6443")
    assert pod_watch()._api.url.url == url
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    with pytest.raises(BadSettings, match="not in a pod"):
        pod_watch()


def test_a_watch_resumes_until_its_version_expires(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def listed(version: str) -> object:
        return {"metadata": {"resourceVersion": version}, "items": [{"metadata": {"uid": version}}]}

    bookmark = {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "7"}}}
    expired = {"type": "ERROR", "object": {"metadata": {}, "code": 410}}
    responses = [listed("5"), bookmark, expired, listed("9"), bookmark]
    versions = []
    watcher = pod_watch(**{"kubernetes.url": "https://127.0.0.1"})

    def respond(_kind: str, query: dict[str, str], quiet_s: float = 0) -> io.BytesIO:
        versions.append(query["resourceVersion"])
        if len(responses) == 1:
            watcher.stop()
        return io.BytesIO(json.dumps(responses.pop(0)).encode())

    monkeypatch.setattr(watch, "_PAUSE_MS", 0)
    monkeypatch.setattr(watcher, "_get", respond)
    watcher._run()
    assert versions == ["0", "5", "7", "0", "9"]
    assert watcher.pods.fields_of(WEB | {"pod_uid": "9"}) == {}
    assert not caplog.text


@pytest.mark.parametrize(("name", "value"), [("metadata", "true"), ("annotations", "*"), ("url", "http://a.invalid")])
def test_unusable_settings_are_rejected(name: str, value: str) -> None:
    with pytest.raises(BadSettings, match=f"kubernetes.{name}"):
        FileSource("c", {"file": "a", "topic": "t", f"kubernetes.{name}": value})


@pytest.mark.slow
@pytest.mark.parametrize(("has_token", "why"), [(True, "refused"), (False, "mount a service account's token")])
def test_lines_flow_without_the_api_server(tmp_path: Path, has_token: bool, why: str) -> None:
    log = tmp_path / "shop_web_1/app/0.log"
    log.parent.mkdir(parents=True)
    log.write_text("2026-03-14T09:00:04Z stdout F hello\n")
    (tmp_path / "ca.crt").write_bytes(authority(OURS).certificate)
    if has_token:
        (tmp_path / "token").write_text("secret")
    settings = {
        "container.format": "cri",
        "kubernetes.metadata": "true",
        "kubernetes.url": f"https://127.0.0.1:{free_port()}",
        "kubernetes.credentials.directory": str(tmp_path),
    }
    source = FileSource("c", {"file": str(log), "topic": "t", **settings})
    source.node = "a"
    topics = MemoryTopics()
    topics.run(source)
    assert [record.value["message"] for record in topics.records] == ["hello"]
    assert source.counts["records_without_pod_metadata"] == 1
    assert why in source.metadata_problem
