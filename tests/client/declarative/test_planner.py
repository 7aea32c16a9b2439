"""What has to change, and what cannot."""

from __future__ import annotations

import pytest

from moldau.client.declarative.items import HIDDEN, ItemKey, ItemValue, PasswordSource, TopicSize
from moldau.client.declarative.planner import plan

ORDERS = ItemKey("topic", "orders")
RETENTION = ItemKey("setting", "orders", "retention.ms")
ALICE = ItemKey("user", "alice", "SCRAM-SHA-512")
LOGS = ItemKey("connector", "logs")


def said(
    wanted: dict[ItemKey, ItemValue], current: dict[ItemKey, ItemValue], made: list[ItemKey] | None = None, **more: bool
) -> list[str]:
    found = plan(wanted, current, made or [], **more)
    return [f"{change.sign} {change.text}" for change in found.changes] + found.problems + found.skipped


def test_a_matching_cluster_needs_no_change() -> None:
    same: dict[ItemKey, ItemValue] = {ORDERS: TopicSize(3, 1), RETENTION: "1000", ALICE: PasswordSource(made="x")}
    assert said(same, same) == []
    assert said({ORDERS: TopicSize()}, {ORDERS: TopicSize(3, 1), RETENTION: "1000"}) == []


@pytest.mark.parametrize(
    ("written", "told"), [("compact, delete", "compact,delete"), ("0.50", "0.5"), ("True", "true"), ("1", "1.0")]
)
def test_a_setting_may_be_spelled_in_other_ways(written: str, told: str) -> None:
    assert said({RETENTION: written}, {RETENTION: told}) == []
    assert len(said({RETENTION: written}, {RETENTION: "delete,compact"})) == 1


def test_the_plan_describes_additions_and_changes() -> None:
    wanted: dict[ItemKey, ItemValue] = {
        RETENTION: "2000",
        ORDERS: TopicSize(6),
        ALICE: PasswordSource(made="dir/alice"),
    }
    assert said(wanted, {ORDERS: TopicSize(3, 1), RETENTION: "1000"}) == [
        "~ topic orders: 6 partitions (was 3); keys go to other partitions from now on",
        "~ setting orders retention.ms = 2000 (was 1000)",
        "+ user alice SCRAM-SHA-512 (its password goes to dir/alice)",
    ]


def test_an_impossible_change_names_the_next_step() -> None:
    fewer = said({ORDERS: TopicSize(2)}, {ORDERS: TopicSize(3, 1)})
    moved = {ORDERS: TopicSize(3, 3)}
    assert fewer[0].startswith(
        "topic orders has 3 partitions, but 2 are declared: partitions cannot be removed. Declare 3"
    )
    assert "moldau reassign plan --topic orders --replication-factor 3" in said(moved, {ORDERS: TopicSize(3, 1)})[0]
    assert "has no password source" in said({ALICE: PasswordSource()}, {})[0]
    assert f"replace {HIDDEN} in password" in said({LOGS: {"password": HIDDEN}}, {})[0]


def test_another_replication_factor_holds_back_only_the_setting_that_needs_it() -> None:
    minimum = ItemKey("setting", "orders", "min.insync.replicas")
    wanted: dict[ItemKey, ItemValue] = {ORDERS: TopicSize(6, 3), RETENTION: "2000", minimum: "2"}
    planned = plan(wanted, {ORDERS: TopicSize(3, 1)}, [])
    assert (planned.problems, [change.key for change in planned.changes]) == ([], [ORDERS, RETENTION])
    assert ["reassign plan" in planned.skipped[0], "min.insync.replicas" in planned.skipped[1]] == [True, True]
    assert minimum in [change.key for change in plan(wanted, {ORDERS: TopicSize(3, 2)}, []).changes]


def test_only_items_that_apply_created_are_pruned() -> None:
    current: dict[ItemKey, ItemValue] = {ORDERS: TopicSize(3, 1), RETENTION: "1000", ALICE: PasswordSource()}
    assert said({}, current) == []
    assert said({}, current, [ORDERS, RETENTION, ItemKey("topic", "gone")]) == ["- topic orders"]
    assert said({ORDERS: TopicSize()}, current, [ORDERS, RETENTION]) == ["- setting orders retention.ms"]


def test_passwords_change_when_asked() -> None:
    wanted: dict[ItemKey, ItemValue] = {ALICE: PasswordSource(file="x")}
    assert said(wanted, {ALICE: PasswordSource()}) == []
    assert said(wanted, {ALICE: PasswordSource()}, new_passwords=True) == ["~ user alice SCRAM-SHA-512: the password"]


@pytest.mark.parametrize("name", ["db.password", "sasl.jaas.config", "aws.secret.access.key"])
def test_secrets_of_connectors_do_not_show(name: str) -> None:
    there: dict[ItemKey, ItemValue] = {LOGS: {"topic": "a", name: "pencil", "old": "1"}}
    assert said({LOGS: {"topic": "b", name: "eraser"}}, there) == [
        f"~ connector logs: topic = b (was a); {name} changes; old is removed"
    ]
    assert said({LOGS: {"topic": "a", name: HIDDEN, "old": "1"}}, there) == []
    (change,) = plan({LOGS: {"topic": "b", name: HIDDEN}}, there, []).changes
    assert change.value == {"topic": "b", name: "pencil"}


def test_the_end_of_tiering_says_that_records_are_deleted() -> None:
    key = ItemKey("setting", "orders", "remote.storage.enable")
    loss = "; the remote records are deleted"
    assert said({}, {key: "true"}, [key]) == [f"- {key}{loss}"]
    assert said({key: "false"}, {key: "true"}) == [f"~ {key} = false (was true){loss}"]
    assert said({key: "true"}, {key: "false"}) == [f"~ {key} = true (was false)"]
