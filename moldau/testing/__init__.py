"""A real broker for tests: pytest fixtures, a broker in a thread, and faults on the real protocol.

    def test_orders(moldau_topic, moldau_producer, moldau_consumer):
        producer = moldau_producer()
        producer.produce(moldau_topic, b"one")
        producer.flush()
        assert moldau_consumer(moldau_topic).poll(5.0).value() == b"one"

Tests that use no fixture do not import the broker.
"""

__all__ = ["Fault", "Faults", "Frozen", "FullDisk", "MovedClock", "ThreadedBroker"]

_HOMES = {
    "Fault": "faults",
    "Faults": "faults",
    "Frozen": "faults",
    "FullDisk": "full_disk",
    "MovedClock": "moved_clock",
    "ThreadedBroker": "threaded",
}


def __getattr__(name: str) -> object:
    """Import an exported class on first use. pytest loads this package in every run, so it must be cheap."""
    import importlib

    home = _HOMES.get(name)
    if home is None:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{home}"), name)
