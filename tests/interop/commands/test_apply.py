"""A cluster as files describe it, on Moldau and on Apache Kafka."""

from __future__ import annotations

import uuid
from pathlib import Path

import pytest

from tests.interop.commands.test_cli import Shell, cluster, moldau
from tests.support.waiting import wait_until

__all__ = ["cluster", "moldau"]

pytestmark = pytest.mark.slow

RESOURCES = """
apiVersion: kafka.strimzi.io/v1
kind: KafkaTopic
metadata: {name: NAME, labels: {strimzi.io/cluster: my-cluster}}
spec:
  partitions: 2
  replicas: 1
  # Brokers tell these in another spelling.
  config: {retention.ms: 7200000, cleanup.policy: "compact, delete", min.cleanable.dirty.ratio: 0.50}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaUser
metadata: {name: NAME, labels: {strimzi.io/cluster: my-cluster}}
spec:
  authentication: {type: scram-sha-512}
  quotas: {producerByteRate: 1048576}
"""


def test_apply_creates_resources_and_prune_removes_them(moldau: Shell, tmp_path: Path) -> None:
    name = f"apply-{uuid.uuid4().hex[:8]}"
    file = tmp_path / "resources.yaml"
    file.write_text(RESOURCES.replace("NAME", name))
    options = ("-f", str(tmp_path), "--set", name)
    moldau("apply", *options, "--yes")
    assert "6 of 6 changes made" in moldau.err
    moldau("diff", *options)
    password = (tmp_path / f"{name}.password").read_text().strip()
    assert password not in moldau.err
    whole = moldau("export", "topics", "users", "quotas").decode()
    assert password not in whole
    (tmp_path / "all").mkdir()
    (tmp_path / "all" / "all.toml").write_text(whole)
    moldau("diff", "-f", str(tmp_path / "all"))
    several = tmp_path / "several.toml"
    several.write_text(f'[topics.{name}-a.config]\n"retention.ms" = "soon"\n[topics.{name}-b]\nreplicas = 9\n')
    moldau.any("apply", "-f", str(several), "--yes")
    assert moldau.code == 1
    assert f"topic {name}-a: " in moldau.err
    assert f"topic {name}-b: " in moldau.err
    assert "--replicas-max" in moldau.err
    file.write_text(file.read_text().replace("partitions: 2", "partitions: 4").replace("7200000", "3600000"))
    assert len(moldau("apply", "-f", str(file), "--set", name, "--yes").splitlines()) == 2
    file.write_text("{}")
    assert len(moldau("apply", "-f", str(file), "--set", name, "--prune", "--yes").splitlines()) == 3
    # Apache Kafka's broker learns of the deletion after its controller has confirmed it.
    wait_until(lambda: name not in moldau("user", "list").decode(), "the user is gone")
