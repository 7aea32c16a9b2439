"""A plan is checked against the partition limits of its tenants."""

from moldau.client.declarative.items import TENANT_SETTING, TOPIC, ItemKey, TopicSize
from moldau.client.declarative.tenant_plan_limits import limit_problems


def test_a_cut_topic_takes_no_partition_of_a_plan():
    current = {
        ItemKey(TENANT_SETTING, "red", "max.partitions"): "2",
        ItemKey(TOPIC, "red.__moldau-cuts.shop.capture"): TopicSize(1),
    }
    assert limit_problems({ItemKey(TOPIC, "red.orders"): TopicSize(2)}, current, ()) == []
    (problem,) = limit_problems({ItemKey(TOPIC, "red.orders"): TopicSize(3)}, current, ())
    assert "it has 0, and the files add 3" in problem
