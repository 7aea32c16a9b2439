"""The commands for share groups, on Moldau and on Apache Kafka."""

from tests.interop.commands.test_cli import cluster, moldau, topic
from tests.support.waiting import wait_until

__all__ = ["cluster", "moldau", "topic"]


def test_a_share_group_is_declared_reset_consumed_and_deleted(moldau, topic, tmp_path):
    group = f"{topic}-workers"
    file = tmp_path / "group.toml"

    def offsets():
        return [(row["committed"], row["lag"]) for row in moldau.json("group", "describe", group)["offsets"]]

    file.write_text(f'[groups.{group}.config]\n"share.delivery.count.limit" = 3\n')
    moldau("apply", "-f", str(file), "--set", group, "--yes")
    wait_until(lambda: group.encode() in moldau("export", "groups"), "the config is exported")
    assert [row["value"] for row in moldau.json("group", "configs", group)] == ["3"]

    moldau("produce", topic, "-p", "0", "-X", "batch.num.messages=1", stdin=b"a\nb\nc\n")
    moldau("group", "reset", group, "--share", "-t", topic, "--to", "earliest", "--yes")
    assert {"name": group, "state": "empty", "type": "share"} in moldau.json("group", "list")
    assert offsets() == [(0, 3), (0, 0), (0, 0)]
    assert moldau.piped("consume", topic, "--share-group", group, "-n", "2") == b"a\nb\n"
    assert offsets()[0][1] == 1

    moldau("group", "reset", group, "--to", "latest", "--yes")
    assert offsets()[0] == (3, 0)
    moldau("group", "delete-offsets", group, "-t", topic, "--yes")
    assert offsets() == []
    moldau("group", "delete", group, "--yes")
    assert group not in moldau("group", "list").decode()
