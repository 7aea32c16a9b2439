"""What the controller remembers of removed brokers, and whom it keeps out."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.brokers.departed_brokers import (
    DEPARTED,
    DIRECTORIES,
    LEAVE_REQUESTED,
    registration_records,
    return_problem,
    unregistration_records,
)
from moldau.core.metadata.image.metadata_image import BrokerImage, MetadataImage, ResourceType
from moldau.core.metadata.partitions.partition_reassignment import decide_unregistration
from moldau.core.placement.config import MAINTENANCE
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest
from moldau.core.protocol.stored.metadata import ConfigRecord
from tests.support.metadata.images import replayed, with_brokers

DIRECTORY = b"d" * 16
REQUEST = BrokerRegistrationRequest(broker_id=2, log_dirs=[DIRECTORY])
STORED_SAMPLE = {
    (ResourceType.BROKER, ""): {"moldau.departed.nodes": "2", "moldau.unregistered.max.id": "2"},
    (ResourceType.BROKER, "2"): {"moldau.departed.directories": "ZGRkZGRkZGRkZGRkZGRkZA"},
}


def unregistered(cluster: dict[str, str], own: dict[str, str], *, fenced: bool = True) -> MetadataImage:
    """The image after broker 2 was unregistered. `cluster` and `own`: the dynamic configs before."""
    image = MetadataImage(
        brokers={2: BrokerImage(id=2, epoch=10, fenced=fenced, directories=(DIRECTORY,))},
        configs={(ResourceType.BROKER, ""): cluster, (ResourceType.BROKER, "2"): own},
    )
    return replayed(image, decide_unregistration(image, 2, own_id=1).records)


def test_a_node_that_was_removed_while_down_is_rejected() -> None:
    assert unregistered({DEPARTED: "2"}, {}).configs == STORED_SAMPLE
    refusal = return_problem(MetadataImage(configs=STORED_SAMPLE), REQUEST)
    assert refusal is not None
    assert refusal.code == ErrorCode.BROKER_ID_NOT_REGISTERED


def test_a_plain_unregistration_lets_the_broker_register_again() -> None:
    image = unregistered({}, {})
    assert image.config(ResourceType.BROKER, "") == {"moldau.unregistered.max.id": "2"}
    assert return_problem(image, REQUEST) is None


def test_a_later_broker_inherits_no_cordon_or_throttle() -> None:
    own = {"cordoned.log.dirs": "*", "leader.replication.throttled.rate": "1"}
    assert not unregistered({}, own).config(ResourceType.BROKER, "2")


def test_the_highest_id_never_decreases() -> None:
    highest = {"moldau.unregistered.max.id": "10"}
    assert unregistered(highest, {}).config(ResourceType.BROKER, "") == highest


def test_a_node_that_seemed_to_run_stays_out_too() -> None:
    assert return_problem(unregistered({DEPARTED: "2"}, {LEAVE_REQUESTED: "1"}, fenced=False), REQUEST) is not None
    assert return_problem(unregistered({DEPARTED: "2"}, {LEAVE_REQUESTED: "1"}), REQUEST) is not None


def test_a_new_node_may_have_the_id_while_the_old_one_stays_out() -> None:
    image = MetadataImage(configs=STORED_SAMPLE)
    new = BrokerRegistrationRequest(broker_id=2, log_dirs=[b"e" * 16])
    assert return_problem(image, new) is None
    image = replayed(image, registration_records(image, new))
    assert DEPARTED not in image.config(ResourceType.BROKER, "")
    assert return_problem(image, REQUEST) is not None


def test_a_node_that_has_rejoined_restarts_without_asking() -> None:
    image = MetadataImage(configs=STORED_SAMPLE)
    rejoining = BrokerRegistrationRequest(broker_id=2, log_dirs=[DIRECTORY], rejoins=True)
    assert return_problem(image, rejoining) is None
    image = replayed(image, registration_records(image, rejoining))
    assert DIRECTORIES not in image.config(ResourceType.BROKER, "2")
    assert return_problem(image, REQUEST) is None


def test_a_maintenance_mark_ends_with_its_broker():
    image = replayed(with_brokers([1, 2]), [ConfigRecord(ResourceType.BROKER, "", MAINTENANCE, "1,2")])
    image = replayed(image, unregistration_records(image, image.brokers[2]))
    assert image.config(ResourceType.BROKER, "")[MAINTENANCE] == "1"


def test_only_the_departed_node_itself_gets_its_dynamic_configs_back() -> None:
    own = {"log.retention.ms": "1"}
    new = BrokerRegistrationRequest(broker_id=2, log_dirs=[b"e" * 16])

    def retention_after(image: MetadataImage, request: BrokerRegistrationRequest) -> str | None:
        image = replayed(image, registration_records(image, request))
        return image.config(ResourceType.BROKER, "2").get("log.retention.ms")

    assert retention_after(unregistered({DEPARTED: "2"}, own), new) is None
    assert retention_after(unregistered({DEPARTED: "2"}, own), REQUEST) == "1"
    assert retention_after(unregistered({}, own), new) == "1"  # as in Kafka
